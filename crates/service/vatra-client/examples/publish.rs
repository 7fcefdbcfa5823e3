//! Publishes an alert, and shows which members have received it.
//!
//! ```sh
//! VATRA_API=http://127.0.0.1:4101 VATRA_TOKEN=... cargo run -p vatra-client --example publish -- TICKET-42 "Substation tripped"
//! ```
//!
//! Running it again with the same key creates no second alert.

use std::env;

use vatra_client::schema::draft::AlertDraft;
use vatra_client::schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_client::{Client, routes};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let [_, key, title] = <[String; 3]>::try_from(Vec::from_iter(env::args()))
        .map_err(|_| "usage: publish KEY TITLE")?;
    let client = Client::new(
        &Vec::from_iter(env::var("VATRA_API")?.split(',')),
        &env::var("VATRA_TOKEN")?,
    )?;

    let alert = AlertDraft::new(
        AlertKind::Outage,
        title,
        Severity::Severe,
        vec![Sector::Energy],
        Tlp::Green,
    );
    let written = client.publish(&key, alert).await?;
    println!(
        "{} {}",
        if written.created {
            "published"
        } else {
            "already published"
        },
        written.id
    );

    for member in client
        .send(routes::ReadAlertReach { id: written.id })
        .await?
        .members
    {
        println!(
            "{}: {}",
            member.member,
            if member.delivered {
                "delivered"
            } else {
                "not yet delivered"
            }
        );
    }
    Ok(())
}
