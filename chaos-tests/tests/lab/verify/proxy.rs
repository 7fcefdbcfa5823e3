//! An HTTP proxy in front of a node, which drops requests or rewrites responses.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use anyhow::Context;
use chaos_tests::lab::Client;
use serde_json::Value;

/// Changes the JSON body of the response for a path.
type Rewrite = fn(&str, &mut Value);

#[derive(Default)]
struct Faults {
    /// Each of these paths has its next request dropped.
    dropped: Vec<&'static str>,
    rewrite: Option<Rewrite>,
}

pub(super) struct Proxy {
    address: SocketAddr,
    faults: Arc<Mutex<Faults>>,
}

impl Proxy {
    /// Forwards requests to `node`, each with its own token, until the test ends.
    pub(super) fn start(node: &Client) -> anyhow::Result<Proxy> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let proxy = Proxy {
            address: listener.local_addr()?,
            faults: Arc::default(),
        };

        let node = node.clone();
        let faults = proxy.faults.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // The client sees any error as a closed connection.
                let _closed = forward(&stream, &node, &faults);
            }
        });
        Ok(proxy)
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(super) fn drop_next(&self, paths: &[&'static str]) {
        self.faults.lock().expect("not poisoned").dropped = paths.to_vec();
    }

    pub(super) fn rewrite(&self, rewrite: Rewrite) {
        self.faults.lock().expect("not poisoned").rewrite = Some(rewrite);
    }
}

fn forward(mut stream: &TcpStream, node: &Client, faults: &Mutex<Faults>) -> anyhow::Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    let header = |prefix| head.iter().find_map(|line| line.strip_prefix(prefix));

    let mut request = vec![0; header("content-length: ").unwrap_or("0").parse()?];
    reader.read_exact(&mut request)?;
    let target = head.first().and_then(|line| line.split(' ').nth(1));
    let target = target.context("no request line")?;
    let path = target.split_once('?').map_or(target, |(path, _)| path);

    let mut faults = faults.lock().expect("not poisoned");
    if let Some(index) = faults.dropped.iter().position(|it| *it == path) {
        faults.dropped.remove(index);
        return Ok(());
    }

    let node = node.with_token(header("authorization: Bearer ").context("no token")?);
    let response = if request.is_empty() {
        node.get(target)?
    } else {
        node.post(target, &serde_json::from_slice(&request)?)?
    };

    let mut body = response.json();
    if let Some(rewrite) = faults.rewrite {
        rewrite(path, &mut body);
    }

    let status = response.status;
    let response = format!("HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n{body}");
    Ok(stream.write_all(response.as_bytes())?)
}
