//! Two members with one node each, in their default configuration.

use std::time::Instant;

use serde_json::Value;

use super::{ADDRESSES, System};
use crate::lab::hosts::{Founder, Host};
use crate::lab::{Event, Lab, Start, StreamSubscriber, text};

pub(super) struct Vatra {
    subscriber: StreamSubscriber,
    lab: Lab,
}

impl Vatra {
    pub(super) fn start([ua, lt]: &[Host; 2]) -> anyhow::Result<Vatra> {
        let [ua_address, lt_address] = ADDRESSES.map(|ip| format!("{ip}:4100"));
        let founders = [
            Founder("UA", ua, &[&ua_address]),
            Founder("LT", lt, &[&lt_address]),
        ];
        let mut lab = Lab::found(&founders, 0)?;
        lab.start_all()?;

        let subscriber = lab.client(1).follow(Start::Now)?;
        Ok(Vatra { subscriber, lab })
    }
}

impl System for Vatra {
    fn publish(&mut self, alert: &Value) -> anyhow::Result<()> {
        self.lab.client(0).publish(alert).map(drop)
    }

    fn import(&mut self, alerts: &[Value]) -> anyhow::Result<()> {
        let lines = Vec::from_iter(alerts.iter().map(Value::to_string));
        self.lab.client(0).bulk(lines.join("\n").into()).map(drop)
    }

    fn take_arrivals(&mut self) -> Vec<(String, Instant)> {
        let events = self.subscriber.take_events().into_iter();
        events
            .filter(Event::is_new_alert)
            .map(|event| (text(&event.body["data"], "title"), event.at))
            .collect()
    }
}
