//! Prints the events of severe alerts, and continues after the last one when it is restarted.
//!
//! ```sh
//! VATRA_API=http://127.0.0.1:4101,http://127.0.0.1:4103 VATRA_TOKEN=... cargo run -p vatra-client --example subscribe
//! ```

use std::env;

use vatra_client::Client;
use vatra_client::schema::view::View;
use vatra_client::types::{EventData, Filters, StreamParameters, StreamStart, SubscriptionName};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new(
        &Vec::from_iter(env::var("VATRA_API")?.split(',')),
        &env::var("VATRA_TOKEN")?,
    )?;
    let mut events = client.follow(StreamParameters {
        name: Some(SubscriptionName("example".to_owned())),
        from: Some(StreamStart::Beginning),
        filters: Filters::default().with("min_severity", "severe"),
        ..StreamParameters::default()
    });

    loop {
        let event = events.next().await?;
        match &event.data {
            EventData::Record(View::Alert(alert)) => {
                println!("{} {} {:?}", event.r#type, alert.id, alert.title)
            }
            other => println!("{} {other:?}", event.r#type),
        }
        events.acknowledge(&event).await?;
    }
}
