//! Keeps the active, severe alerts in `alerts.json`, and prints each change.
//!
//! ```sh
//! VATRA_API=http://127.0.0.1:4101,http://127.0.0.1:4103 VATRA_TOKEN=... cargo run -p vatra-client --example mirror
//! ```

use std::env;

use vatra_client::types::Filters;
use vatra_client::{Client, MirrorChange};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let addresses = env::var("VATRA_API")?;
    let client = Client::new(
        &Vec::from_iter(addresses.split(',')),
        &env::var("VATRA_TOKEN")?,
    )?;
    let filters = Filters::default()
        .with("status", "active")
        .with("min_severity", "severe");

    let mut mirror = client
        .mirror("alerts.json", filters)?
        .named("mirror-example");
    let Err(error) = mirror
        .run(|change| match change {
            MirrorChange::Updated(alert) => println!("show {} {:?}", alert.id, alert.title),
            MirrorChange::Removed(id) => println!("remove {id}"),
        })
        .await;
    Err(error.into())
}
