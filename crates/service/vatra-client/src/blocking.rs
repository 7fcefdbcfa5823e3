//! Use of the client from synchronous code.

use std::io::{self, Read};
use std::sync::LazyLock;

use bytes::Bytes;
use reqwest::Body;
use tokio::runtime::{Builder, Runtime};

use crate::Download;

/// Size of the parts in which an upload is read.
const CHUNK_BYTES: u64 = 64 << 10;

/// Drives the connections. It runs between requests too, so that it notices when a node closes an idle connection.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("vatra-client")
        .enable_all()
        .build();
    runtime.expect("failed to start the client's thread")
});

/// Blocks the current thread until `future`, a call of the client, is complete.
///
/// ```no_run
/// use vatra_client::blocking::wait;
/// use vatra_client::{Client, routes};
///
/// let client = Client::new(&["http://127.0.0.1:4101"], "TOKEN")?;
/// println!("{} alerts", wait(client.send(routes::ReadStatus {}))?.status.alerts);
/// # Ok::<(), vatra_client::Error>(())
/// ```
///
/// # Panics
/// Panics if the process cannot start a thread.
pub fn wait<T>(future: impl Future<Output = T>) -> T {
    let _context = RUNTIME.enter();
    futures::executor::block_on(future)
}

/// Returns a request body that streams the contents of `reader`.
pub fn body_from(reader: impl Read + Send + 'static) -> Body {
    Body::wrap_stream(futures::stream::try_unfold(reader, async |mut reader| {
        let read = move || {
            let mut chunk = Vec::new();
            let bytes = reader.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            io::Result::Ok((bytes > 0).then_some((chunk, reader)))
        };
        tokio::task::spawn_blocking(read).await?
    }))
}

/// The body of a response as a [`Read`]. Its errors wrap an [`Error`](crate::Error).
#[derive(Debug)]
pub struct Reader {
    download: Download,
    unread: Bytes,
}

impl From<Download> for Reader {
    fn from(download: Download) -> Reader {
        Reader {
            download,
            unread: Bytes::new(),
        }
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let Some(chunk) = wait(self.download.chunk()).map_err(io::Error::other)? else {
                return Ok(0);
            };
            self.unread = chunk;
        }

        let part = self.unread.split_to(buffer.len().min(self.unread.len()));
        buffer[..part.len()].copy_from_slice(&part);
        Ok(part.len())
    }
}
