//! The `subscribers` benchmark: many concurrent connections to one node.
//!
//! A single thread drives all clients with a minimal HTTP implementation, because it shares the CPUs with the node.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::latency::{Pace, milliseconds, quantile};
use super::{Figure, cpu_microseconds};
use crate::corpus::Corpus;
use crate::lab::Lab;

/// Number of subscribers on the node.
pub(super) const SUBSCRIBERS: usize = 1_000;
/// Number and rate of the alerts delivered to the subscribers.
const PACE: Pace = Pace {
    alerts: 750,
    per_second: 50,
};
/// Timeout for the remaining deliveries after the last publish.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn measure(lab: &Lab, corpus: &Corpus) -> anyhow::Result<Vec<(Figure, f64)>> {
    block_on_local(async {
        let follow = format!(
            "GET /api/v1/stream?from=now HTTP/1.1\r\n{}\r\n",
            headers(lab)
        );

        let mut subscribers = JoinSet::new();
        for _ in 0..SUBSCRIBERS {
            let mut connection = Connection::open(lab).await?;
            connection.send(&follow, "200").await?;
            subscribers.spawn_local(connection.arrivals(PACE.alerts));
        }

        let mut publisher = Connection::open(lab).await?;
        let begin = Instant::now();
        let cpu = cpu_microseconds(lab)?;
        let mut sent = Vec::new();
        for number in 0..PACE.alerts {
            let request = publish_request(lab, corpus, number);
            tokio::time::sleep_until((begin + PACE.due(u32::try_from(number)?)).into()).await;
            sent.push(Instant::now());
            publisher.send(&request, "201").await?;
        }

        let all = tokio::time::timeout(DELIVERY_TIMEOUT, subscribers.join_all()).await;
        let load = (cpu_microseconds(lab)? - cpu) / 1e6 / begin.elapsed().as_secs_f64();
        let mut delivered = Vec::new();
        for arrivals in
            all.context("timed out waiting for all subscribers to receive all alerts")?
        {
            delivered.extend(
                arrivals?
                    .iter()
                    .zip(&sent)
                    .map(|(at, sent)| milliseconds(at.duration_since(*sent))),
            );
        }

        delivered.sort_by(f64::total_cmp);
        Ok(vec![
            (Figure::SubscribersP50, quantile(&delivered, 0.5)),
            (Figure::SubscribersP99, quantile(&delivered, 0.99)),
            (Figure::SubscribersCpu, load * 100.0),
        ])
    })
}

fn block_on_local<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    tokio::task::LocalSet::new().block_on(&runtime, work)
}

fn headers(lab: &Lab) -> String {
    format!(
        "Host: {}\r\nAuthorization: Bearer {}\r\n",
        lab.node(0).api(),
        lab.client(0).token()
    )
}

/// Builds the HTTP request that publishes alert `number` of the corpus.
fn publish_request(lab: &Lab, corpus: &Corpus, number: u64) -> String {
    let body = corpus.alert(number).to_string();
    let headers = headers(lab);
    let length = body.len();
    format!(
        "POST /api/v1/alerts HTTP/1.1\r\n{headers}Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
}

/// A minimal HTTP/1.1 connection to the first node.
struct Connection {
    socket: BufReader<TcpStream>,
    line: String,
}

impl Connection {
    async fn open(lab: &Lab) -> anyhow::Result<Connection> {
        let socket = TcpStream::connect(lab.node(0).api())
            .await
            .context("failed to connect to the node")?;
        socket.set_nodelay(true)?;
        Ok(Connection {
            socket: BufReader::new(socket),
            line: String::new(),
        })
    }

    /// Sends `request` and checks that the response has `status`. Consumes the body if it has a `content-length`.
    async fn send(&mut self, request: &str, status: &str) -> anyhow::Result<()> {
        self.socket.write_all(request.as_bytes()).await?;
        let line = self.next_line().await?;
        ensure!(
            line.split(' ').nth(1) == Some(status),
            "unexpected response: {line}"
        );

        let mut length = 0;
        while !self.next_line().await?.is_empty() {
            if let Some(number) = self.line.strip_prefix("content-length: ") {
                length = number.trim_end().parse()?;
            }
        }

        self.socket.read_exact(&mut vec![0; length]).await?;
        Ok(())
    }

    /// Returns the arrival times of the next `count` `vatra.alert.created` events on the stream.
    async fn arrivals(mut self, count: u64) -> anyhow::Result<Vec<Instant>> {
        let mut arrivals = Vec::new();
        while (arrivals.len() as u64) < count {
            if self
                .next_line()
                .await?
                .contains(r#""type":"vatra.alert.created""#)
            {
                arrivals.push(Instant::now());
            }
        }

        Ok(arrivals)
    }

    async fn next_line(&mut self) -> anyhow::Result<&str> {
        self.line.clear();
        ensure!(
            self.socket.read_line(&mut self.line).await? > 0,
            "the node closed the connection"
        );
        Ok(self.line.trim_end())
    }
}
