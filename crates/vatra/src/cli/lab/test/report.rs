//! The results of a test, as text, JSON and JUnit.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use askama::Template;
use serde::Serialize;
use serde_json::json;

use super::replica::{Difference, Kind};
use super::rules::{self, Rule};
use super::steps::Step;
use super::suite::Commands;
use crate::cli::print::{self, Printer};

/// The start of the lines below a step.
const INDENT: &str = "      ";
/// Width of the text of a rule, in characters.
const RULE_CHARS: usize = 94;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Verdict {
    Pass,
    Fail,
    /// The lab or the control has failed, or the test was interrupted.
    Void,
}

/// The result of one step for one service.
#[derive(Debug, Serialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub(super) enum Outcome {
    Pass,
    Fail(Failure),
    Skipped { reason: String },
    Void { reason: String },
}

#[derive(Debug, Serialize)]
pub(super) struct Failure {
    pub(super) problem: String,
    rule: Rule,
    /// Every alert that is wrong. The problem names the first.
    differences: Vec<Difference>,
    /// The service's output.
    log: PathBuf,
}

pub(super) struct Report {
    steps: Vec<Step>,
    services: Vec<ServiceReport>,
    void_reason: Option<String>,
    /// The directory of the test, if it is kept.
    directory: Option<PathBuf>,
}

#[derive(Serialize)]
struct ServiceReport {
    name: String,
    /// A prefix of the planned steps until the run has ended.
    steps: Vec<Case>,
}

#[derive(Serialize)]
struct Case {
    step: Step,
    #[serde(flatten)]
    outcome: Outcome,
    /// The duration of the step for all services together.
    seconds: f64,
}

#[derive(Template)]
#[template(path = "lab_test.xml")]
struct Junit<'a> {
    services: &'a [ServiceReport],
}

impl Failure {
    pub(super) fn new(problem: String, rule: Rule, log: &Path) -> Failure {
        Failure {
            // No XML document may have a control character.
            problem: print::escape(&problem),
            rule,
            differences: Vec::new(),
            log: log.to_owned(),
        }
    }

    /// Returns `None` if there are no `differences`. They break the `rule` of the step, unless an alert is repeated.
    pub(super) fn of_differences(
        mut differences: Vec<Difference>,
        rule: Rule,
        log: &Path,
    ) -> Option<Failure> {
        differences.sort_by_key(|it| it.kind != Kind::Repeated);
        let first = differences.first()?;

        let mut problem = first.to_string();
        if differences.len() > 1 {
            problem += &format!(" (and {} more)", differences.len() - 1);
        }
        let rule = match first.kind {
            Kind::Repeated => rules::REPEATS,
            _ => rule,
        };

        Some(Failure {
            differences,
            ..Failure::new(problem, rule, log)
        })
    }
}

impl ServiceReport {
    fn count(&self, is_counted: impl Fn(&Outcome) -> bool) -> usize {
        let counted = self.steps.iter().filter(|it| is_counted(&it.outcome));
        counted.count()
    }

    fn failures(&self) -> usize {
        self.count(|it| matches!(it, Outcome::Fail(_)))
    }

    fn errors(&self) -> usize {
        self.count(|it| matches!(it, Outcome::Void { .. }))
    }

    fn skipped(&self) -> usize {
        self.count(|it| matches!(it, Outcome::Skipped { .. }))
    }

    /// Adds an `outcome` for each of the planned `steps` that has none.
    fn complete(&mut self, steps: &[Step], outcome: impl Fn() -> Outcome) {
        for &step in &steps[self.steps.len()..] {
            self.steps.push(Case {
                step,
                outcome: outcome(),
                seconds: 0.0,
            });
        }
    }
}

impl Report {
    pub(super) fn new(services: &[Commands], steps: &[Step]) -> Report {
        let empty = |commands: &Commands| ServiceReport {
            name: commands.name.clone(),
            steps: Vec::new(),
        };

        Report {
            steps: steps.to_vec(),
            services: services.iter().map(empty).collect(),
            void_reason: None,
            directory: None,
        }
    }

    /// Records the `outcomes` of `step` by service. One that has failed skips the later steps.
    pub(super) fn record(
        &mut self,
        step: Step,
        mut outcomes: BTreeMap<String, Outcome>,
        duration: Duration,
    ) {
        for service in &mut self.services {
            let Some(outcome) = outcomes.remove(&service.name) else {
                continue;
            };
            service.steps.push(Case {
                step,
                outcome,
                seconds: duration.as_millis() as f64 / 1000.0,
            });

            if service.failures() > 0 {
                service.complete(&self.steps, || Outcome::Skipped {
                    reason: format!("the service has failed the step {step}"),
                });
            }
        }
    }

    /// Records that the remaining steps have no result.
    pub(super) fn make_void(&mut self, reason: &str) {
        let reason = print::escape(reason);
        for service in &mut self.services {
            service.complete(&self.steps, || Outcome::Void {
                reason: reason.clone(),
            });
        }
        self.void_reason = Some(reason);
    }

    pub(super) fn set_directory(&mut self, path: &Path) {
        self.directory = Some(path.to_owned());
    }

    /// A failure stands even if the run has become void later.
    pub(super) fn verdict(&self) -> Verdict {
        if self.services.iter().any(|it| it.failures() > 0) {
            Verdict::Fail
        } else if self.void_reason.is_some() {
            Verdict::Void
        } else {
            Verdict::Pass
        }
    }

    pub(super) fn junit(&self) -> askama::Result<String> {
        let services = &self.services;
        Junit { services }.render()
    }

    /// Prints the results of a step that has just ended, unless the output is JSON.
    pub(super) fn print_step(&self, step: Step, out: &mut Printer) -> io::Result<()> {
        if out.is_json() {
            return Ok(());
        }

        for service in &self.services {
            let mut cases = service.steps.iter();
            let mut earlier = cases.clone().take_while(|it| it.step != step);
            if earlier.any(|it| matches!(it.outcome, Outcome::Fail(_))) {
                continue;
            }
            let Some(case) = cases.find(|it| it.step == step) else {
                continue;
            };

            let label = match self.services.len() {
                1 => step.to_string(),
                _ => format!("{step} ({})", service.name),
            };
            print_outcome(&label, &case.outcome, out)?;
        }

        Ok(())
    }

    /// Prints the verdict, or the whole report as JSON.
    pub(super) fn print_verdict(&self, out: &mut Printer) -> io::Result<()> {
        let verdict = self.verdict();
        if out.is_json() {
            return out.json(&json!({
                "passed": verdict == Verdict::Pass, "verdict": verdict, "void_reason": self.void_reason,
                "directory": self.directory, "services": self.services,
            }));
        }

        if let Some(reason) = &self.void_reason {
            out.line(&format!("VOID  {}", print::sanitize(reason)))?;
        }
        let word = format!("{verdict:?}").to_uppercase();
        let word = print::health(verdict == Verdict::Pass, &word);
        out.line(&format!("Verdict: {word}"))?;

        if let Some(directory) = &self.directory {
            print::note(&format!(
                "the logs, the last dumps and the services' files are in {}",
                directory.display()
            ));
        }
        Ok(())
    }
}

fn print_outcome(label: &str, outcome: &Outcome, out: &mut Printer) -> io::Result<()> {
    let failure = match outcome {
        Outcome::Pass => return out.line(&format!("{}    {label}", print::health(true, "ok"))),
        Outcome::Skipped { reason } => return out.line(&format!("skip  {label}: {reason}")),
        Outcome::Void { .. } => return Ok(()),
        Outcome::Fail(failure) => failure,
    };

    let problem = print::sanitize(&failure.problem);
    out.line(&format!(
        "{}  {label}: {problem}",
        print::health(false, "FAIL")
    ))?;

    for line in print::wrap(&format!("Rule: {}", failure.rule.text), RULE_CHARS) {
        out.line(&format!("{INDENT}{line}"))?;
    }
    out.line(&format!("{INDENT}See:  {}", failure.rule.link))?;
    out.line(&format!("{INDENT}Log:  {}", failure.log.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn void_run_is_no_pass_and_does_not_hide_a_failure() {
        let mut services = [(); 2].map(|()| Commands::single(&["true".into()], "true"));
        services[1].name = "other".to_owned();
        let steps = [Step::Edits, Step::Left];

        let mut report = Report::new(&services, &steps);
        report.make_void("interrupted");
        assert_eq!(report.verdict(), Verdict::Void);

        let mut report = Report::new(&services, &steps);
        let failure = Failure::new("<\"\u{1b}&".to_owned(), rules::EDITS, Path::new("log"));
        let outcomes = BTreeMap::from([
            ("service".to_owned(), Outcome::Fail(failure)),
            ("other".to_owned(), Outcome::Pass),
        ]);
        report.record(Step::Edits, outcomes, Duration::from_secs(1));
        report.make_void("ua-1 has exited");
        assert_eq!(report.verdict(), Verdict::Fail);

        let junit = report.junit().unwrap();
        for part in [
            r#"name="service" tests="2" failures="1" errors="0" skipped="1""#,
            r#"name="other" tests="2" failures="0" errors="1" skipped="0""#,
            r#"<failure message="&#60;&#34;\u{1b}&#38;">"#,
        ] {
            assert!(junit.contains(part), "{junit}");
        }
    }
}
