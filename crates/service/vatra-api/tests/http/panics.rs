//! Injection of a panic into the task that publishes an alert.
//!
//! No input makes the node panic, so the panic comes from the log subscriber, which that task calls.

use std::cell::OnceCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};

use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber, span};

thread_local! {
    /// The switch of the server that the current thread belongs to.
    static SWITCH: OnceCell<PanicSwitch> = const { OnceCell::new() };
}

/// While this is on, the attached threads panic when they log a record.
#[derive(Clone, Default)]
pub(crate) struct PanicSwitch(Arc<AtomicBool>);

impl PanicSwitch {
    pub(crate) fn attach_current_thread(&self) {
        SWITCH.with(|switch| {
            switch.get_or_init(|| self.clone());
        });
    }

    /// Runs `work` with the switch on.
    pub(crate) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(|| tracing::subscriber::set_global_default(PanickingLog).unwrap());

        self.0.store(true, Ordering::SeqCst);
        let result = work();
        self.0.store(false, Ordering::SeqCst);
        result
    }
}

struct PanickingLog;

impl Subscriber for PanickingLog {
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::sometimes()
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        let is_on = SWITCH.try_with(|switch| {
            switch
                .get()
                .is_some_and(|switch| switch.0.load(Ordering::SeqCst))
        });
        is_on == Ok(true) && !metadata.is_span()
    }

    fn event(&self, event: &Event<'_>) {
        assert!(
            event.metadata().fields().field("record").is_none(),
            "injected panic"
        );
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        unreachable!("spans are disabled")
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
