//! A TCP proxy between one subscriber and the two nodes of its site.
//!
//! It makes a node unreachable for the subscriber without stopping it, and watches the traffic. That shows whether a step
//! has produced its event, and lets the test kill a service at the moment of an acknowledgement. It changes no byte.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

/// Number of bytes in one read.
const READ_BYTES: usize = 16 * 1024;
/// Number of bytes that are kept for a pattern that spans two reads. No pattern is longer.
const OVERLAP_BYTES: usize = 32;
/// Delay after a failure to accept a connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// How a node appears to the subscribers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gate {
    Open,
    /// Every connection is closed at once, as if the node had stopped.
    Closed,
    /// Connections stay open but carry nothing, as if the node were frozen.
    Silent,
}

/// Something that a node has sent to the subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sight {
    /// An event of any record.
    Record,
    Left,
    Retracted,
    Reset,
    /// The end of the backlog, on a stream that was opened since [`Traffic::forget`].
    CaughtUp,
}

/// What has passed between one subscriber and its site.
#[derive(Default)]
pub(super) struct Traffic {
    /// Whether the subscriber has followed a named subscription.
    pub(super) is_named: bool,
    /// A number that grows whenever events of records are sent or acknowledged.
    pub(super) activity: u64,
    /// The processes to kill once a node has recorded an acknowledgement that follows a [`Sight::Record`].
    pub(super) kill_at_acknowledgement: Option<Pid>,
    /// Number of requests to which a reachable node has not begun to respond.
    pub(super) open_requests: usize,
    sights: BTreeSet<Sight>,
    /// Whether a checkpoint was sent since the last acknowledgement.
    has_open_checkpoint: bool,
    /// Number of calls of [`Traffic::forget`].
    epoch: u64,
}

/// One listener for each node of the site. They run until their runtime is dropped.
pub(super) struct Proxy {
    pub(super) urls: Vec<String>,
    traffic: Arc<Mutex<Traffic>>,
}

/// The state of one connection.
struct Exchange<'a> {
    traffic: &'a Mutex<Traffic>,
    /// Whether it counts in [`Traffic::open_requests`].
    has_open_request: bool,
    /// The epoch in which it has requested a stream.
    stream_epoch: Option<u64>,
    /// Whether the next response is that to a fatal acknowledgement.
    is_fatal: bool,
}

/// The latest bytes in one direction.
#[derive(Default)]
struct Window {
    bytes: Vec<u8>,
    /// Number of them that belong to earlier reads.
    old: usize,
}

impl Sight {
    const ALL: [Sight; 5] = [
        Sight::Record,
        Sight::Left,
        Sight::Retracted,
        Sight::Reset,
        Sight::CaughtUp,
    ];

    /// Returns the JSON text by which it is recognised.
    pub(super) fn pattern(self) -> &'static str {
        match self {
            Sight::Record => r#""subject":""#,
            Sight::Left => r#""type":"vatra.alert.left""#,
            Sight::Retracted => r#""type":"vatra.alert.retracted""#,
            Sight::Reset => r#""type":"vatra.reset""#,
            Sight::CaughtUp => r#""caught_up":true"#,
        }
    }
}

impl Traffic {
    pub(super) fn has_seen(&self, sight: Sight) -> bool {
        self.sights.contains(&sight)
    }

    /// Forgets all sights so far.
    pub(super) fn forget(&mut self) {
        self.sights.clear();
        self.epoch += 1;
    }

    fn note_request(&mut self, exchange: &mut Exchange<'_>, request: &Window) {
        if !std::mem::replace(&mut exchange.has_open_request, true) {
            self.open_requests += 1;
        }
        if request.has("/api/v1/stream") {
            exchange.stream_epoch = Some(self.epoch);
        }
        if exchange.stream_epoch.is_some() {
            self.is_named |= request.has("?name=") || request.has("&name=");
        }
        if request.has("/acknowledge ") {
            // An idle subscriber may acknowledge every checkpoint, for ever.
            let may_be_idle = std::mem::take(&mut self.has_open_checkpoint);
            self.activity += u64::from(!may_be_idle);

            exchange.is_fatal =
                self.kill_at_acknowledgement.is_some() && self.has_seen(Sight::Record);
        }
    }

    fn note_response(&mut self, exchange: &mut Exchange<'_>, response: &Window) {
        if std::mem::take(&mut exchange.has_open_request) {
            self.open_requests -= 1;
        }

        // The service is still waiting for this response, so it cannot save anything after its acknowledgement.
        if std::mem::take(&mut exchange.is_fatal)
            && let Some(group) = self.kill_at_acknowledgement.take()
        {
            let _ = kill_process_group(group, Signal::KILL);
        }

        let Some(stream_epoch) = exchange.stream_epoch else {
            return;
        };
        self.has_open_checkpoint |= response.has(r#""type":"vatra.checkpoint""#);

        for sight in Sight::ALL {
            let is_stale = sight == Sight::CaughtUp && stream_epoch != self.epoch;
            if !is_stale && response.has(sight.pattern()) {
                self.sights.insert(sight);
                self.activity += u64::from(sight == Sight::Record);
            }
        }
    }
}

impl Drop for Exchange<'_> {
    fn drop(&mut self) {
        if self.has_open_request {
            lock(self.traffic).open_requests -= 1;
        }
    }
}

impl Window {
    fn push(&mut self, read: &[u8]) {
        self.bytes
            .drain(..self.bytes.len().saturating_sub(OVERLAP_BYTES));
        self.old = self.bytes.len();
        self.bytes.extend_from_slice(read);
    }

    /// Returns whether an occurrence of `pattern` ends in the latest read.
    fn has(&self, pattern: &str) -> bool {
        let start = self.old.saturating_sub(pattern.len() - 1);
        String::from_utf8_lossy(&self.bytes[start..]).contains(pattern)
    }
}

impl Proxy {
    /// Listens on a free port for each of `nodes`, which is the address of an API with its gate.
    pub(super) fn start(
        runtime: &Runtime,
        nodes: impl Iterator<Item = (SocketAddr, watch::Receiver<Gate>)>,
    ) -> io::Result<Proxy> {
        let traffic = Arc::<Mutex<Traffic>>::default();

        let mut urls = Vec::new();
        for (node, gate) in nodes {
            let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
            urls.push(format!("http://{}", listener.local_addr()?));
            runtime.spawn(accept(listener, node, gate, traffic.clone()));
        }

        Ok(Proxy { urls, traffic })
    }

    pub(super) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        lock(&self.traffic)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn accept(
    listener: TcpListener,
    node: SocketAddr,
    gate: watch::Receiver<Gate>,
    traffic: Arc<Mutex<Traffic>>,
) {
    loop {
        let Ok((mut client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };

        let mut gate = gate.clone();
        let traffic = traffic.clone();
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = gate.wait_for(|it| *it != Gate::Open) => {}
                _ = forward(&mut client, node, &traffic) => return,
            }

            // Only the silence tells the subscriber that this connection is dead.
            let _ = gate.wait_for(|it| *it != Gate::Silent).await;
        });
    }
}

/// Connects `client` to `node`, until both have closed the connection or either has failed.
async fn forward(
    client: &mut TcpStream,
    node: SocketAddr,
    traffic: &Mutex<Traffic>,
) -> io::Result<()> {
    let mut node = TcpStream::connect(node).await?;
    node.set_nodelay(true)?;
    client.set_nodelay(true)?;

    let (from_client, to_client) = client.split();
    let (from_node, to_node) = node.split();
    let exchange = Mutex::new(Exchange {
        traffic,
        has_open_request: false,
        stream_epoch: None,
        is_fatal: false,
    });

    let requests = copy(from_client, to_node, |window| {
        lock(traffic).note_request(&mut lock(&exchange), window);
    });
    let responses = copy(from_node, to_client, |window| {
        lock(traffic).note_response(&mut lock(&exchange), window);
    });
    tokio::try_join!(requests, responses).map(drop)
}

/// Copies bytes until the end of `reader`. `inspect` sees each read before it is passed on.
async fn copy(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    inspect: impl Fn(&Window),
) -> io::Result<()> {
    let mut buffer = vec![0; READ_BYTES];
    let mut window = Window::default();
    loop {
        let count = reader.read(&mut buffer).await?;
        if count == 0 {
            return writer.shutdown().await;
        }

        window.push(&buffer[..count]);
        inspect(&window);
        writer.write_all(&buffer[..count]).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pattern_is_found_once_wherever_the_reads_are_split() {
        for pattern in Sight::ALL.map(Sight::pattern) {
            let text = format!("{}{pattern}{}", "ї".repeat(40), "x".repeat(80));
            for size in 1..text.len() {
                let mut window = Window::default();
                let found = text.as_bytes().chunks(size).filter(|read| {
                    window.push(read);
                    window.has(pattern)
                });
                assert_eq!(found.count(), 1, "{pattern} in reads of {size} bytes");
            }
        }
    }
}
