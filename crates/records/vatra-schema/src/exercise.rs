//! The fields by which the alerts of an [`Exercise`](vatra_protocol::exercise::Exercise) are recognised.

/// External id of the alert that announces an exercise.
///
/// The owner of that alert is the controller, its audience are the participants, and the exercise ends when the alert
/// ends.
pub const ANNOUNCEMENT: &str = "exercise";
/// Prefix shown before the title of every exercise alert.
pub const TITLE_PREFIX: &str = "EXERCISE ";
