//! Renders the after-action report as one printable HTML page, without scripts or external resources.

use super::report::{EventTime, Inject, Report};
use super::script::{ExerciseTime, Stage, codes};
use crate::cli::tlp::labelled;

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn row<T: AsRef<str>>(tag: &str, cells: impl IntoIterator<Item = T>) -> String {
    format!(
        "<tr>{}</tr>\n",
        String::from_iter(cells.into_iter().map(|cell| format!("<{tag}>{}</{tag}>", cell.as_ref())))
    )
}

/// Renders a heading and a table, or an empty string if there are no rows.
fn table(heading: &str, columns: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let rows = String::from_iter(rows.map(|cells| row("td", cells)));
    if rows.is_empty() { rows } else { format!("{heading}<table>{}{rows}</table>\n", row("th", columns)) }
}

fn utc(at: vatra_model::WallMs) -> String {
    format!("{:.19} UTC", at.to_string().replace('T', " "))
}

pub(super) fn page(report: &Report) -> String {
    let Report { exercise, injects, .. } = report;
    let verdicts = || {
        (1..)
            .zip(injects)
            .flat_map(|(number, inject)| inject.targets.iter().map(move |verdict| (number, inject, verdict)))
    };
    let targets = verdicts().map(|(number, inject, verdict)| {
        vec![
            format!("<a href='#inject-{number}'>{number}. {}</a>", escaped(inject.step.as_deref().unwrap_or_default())),
            escaped(&verdict.target.text),
            format!("<b class='{}'>{}</b>", verdict.result, verdict.describe()),
        ]
    });
    let cuts = report.cuts.iter().map(|cut| {
        vec![
            cut.from.time.to_string(),
            cut.to.map_or("not reported".to_owned(), |to| to.time.to_string()),
            escaped(&cut.message),
        ]
    });
    let orders = exercise.orders.iter().map(|(at, command)| {
        vec![utc(*at), ExerciseTime(exercise.clock(*at).0).to_string(), escaped(&command.to_string())]
    });
    let sections = [
        if report.incomplete.is_empty() {
            String::new()
        } else {
            format!(
                "<p class='missed'>Responses from {} may not have reached this node yet.</p>",
                codes(&report.incomplete)
            )
        },
        timeline(report),
        table("<h2>Targets</h2>", &["Inject", "Target", "Result"], targets),
        table("<h2>Link cuts</h2>", &["From", "To", "Description"], cuts),
        table(
            "<h2>Steps not played</h2>",
            &["Step", "State"],
            report.not_played.iter().map(|(id, reason)| vec![escaped(id), escaped(reason)]),
        ),
        "<h2>Injects</h2>".to_owned(),
        (1..).zip(injects).map(|(number, inject)| section(number, inject)).collect(),
        table("<h2>Controller commands</h2>", &["Time", "Exercise time", "Command"], orders),
    ];
    format!(
        include_str!("report.html"),
        style = include_str!("report.css"),
        name = escaped(&exercise.name),
        title = escaped(&report.title),
        tlp = report.tlp.as_str().to_uppercase(),
        members = exercise.members,
        controller = exercise.controller,
        since = utc(exercise.since),
        met = verdicts().filter(|(.., verdict)| verdict.result == "met").count(),
        targets = verdicts().count(),
        injects = injects.len(),
        sections = sections.concat(),
        node = escaped(&report.node),
        made = utc(report.made.at)
    )
}

fn section(number: usize, inject: &Inject) -> String {
    let rows = inject.members.iter().map(|(member, reaction)| {
        let cell = |stage| {
            let is_late = inject.targets.iter().any(|verdict| {
                verdict.result == "missed" && verdict.target.stage == stage && verdict.lacking.contains(member)
            });
            let time = reaction.stages.get(&stage).map_or("–".to_owned(), |moment| {
                format!("<time title='{}'>+{}</time>", utc(moment.at), moment.time.since(inject.sent.time))
            });
            let detail = match stage {
                Stage::Acknowledged => reaction.by.as_deref(),
                Stage::Assessed => reaction.assessment.map(|word| word.as_str()),
                _ => None,
            };
            format!(
                "<span class='{}'>{time}</span><small>{}</small>",
                if is_late { "missed" } else { "" },
                escaped(detail.unwrap_or_default())
            )
        };
        let comments = reaction.said.iter().map(|text| format!("<q>{}</q>", escaped(text))).collect();
        [member.to_string()].into_iter().chain(Stage::ALL.map(cell)).chain([comments]).collect()
    });
    let Inject { member, severity, sent: EventTime { time, .. }, .. } = inject;
    let (title, body) =
        (escaped(&labelled(inject.tlp, &inject.title)), escaped(inject.body.as_deref().unwrap_or_default()));
    let table = table("", &["Member", "Received", "Seen", "Acknowledged", "Assessed", "Comments"], rows);
    format!(
        "<section id='inject-{number}'><h3>{number}. {title}</h3>\n<small>From {member} at {time}, {severity} (simulated)</small>\
         <p>{body}</p>{table}</section>\n"
    )
}

/// Renders an SVG timeline with one lane per member, showing its injects, its link cuts and its acknowledgement delays.
fn timeline(report: &Report) -> String {
    let event_times = report
        .injects
        .iter()
        .flat_map(|inject| inject.members.values().flat_map(|reaction| reaction.stages.values()).chain([&inject.sent]));
    let last = event_times
        .chain(report.cuts.iter().map(|cut| cut.to.as_ref().unwrap_or(&cut.from)))
        .map(|moment| moment.time.0)
        .max()
        .unwrap_or(0);
    // Choose the smallest round interval that needs at most nine ticks.
    let tick = [1, 10, 60, 300, 900, 3_600, 10_800, 21_600, 86_400]
        .map(|seconds| seconds * 1_000)
        .into_iter()
        .find(|tick| last / tick < 9)
        .unwrap_or(last / 8);
    let (ticks, members) = (last / tick + 1, report.exercise.members.members());
    let x = |time: ExerciseTime| {
        60 + 860 * u128::from(time.0.min(ticks.saturating_mul(tick))) / (u128::from(ticks) * u128::from(tick))
    };
    let bottom = 36 * members.len() + 4;
    let mut svg = String::new();
    for time in (0..=ticks).map(|nth| ExerciseTime(nth.saturating_mul(tick))) {
        svg += &format!("<path d='M{0} 0V{bottom}'/><text x='{0}' y='{1}'>{time}</text>\n", x(time), bottom + 12);
    }
    for (member, y) in members.iter().zip((20..).step_by(36)) {
        let bar = |class: &str, from: EventTime, to: EventTime| {
            format!("<path class='{class}' d='M{} {y}H{}'/>\n", x(from.time), x(to.time).max(x(from.time) + 2))
        };
        svg += &format!("<text x='22' y='{y}'>{member}</text>");
        svg.extend(
            report
                .cuts
                .iter()
                .filter(|cut| cut.member == *member)
                .map(|cut| bar("cut", cut.from, cut.to.unwrap_or(report.made))),
        );
        svg.extend(report.injects.iter().filter_map(|inject| {
            Some(bar("wait", inject.sent, *inject.members.get(member)?.stages.get(&Stage::Acknowledged)?))
        }));
        for (number, inject) in (1..).zip(&report.injects).filter(|(_, inject)| inject.member == *member) {
            svg += &format!(
                "<circle cx='{0}' cy='{y}' r='10'/><text class='number' x='{0}' y='{y}'>{number}</text>\n",
                x(inject.sent.time)
            );
        }
    }
    format!(
        "<svg role='img' aria-label='Timeline' viewBox='0 0 950 {}'>{svg}</svg>\n\
         <small>Circle: inject sent. Dark bar: time to acknowledgement. Grey bar: links cut.</small>\n",
        bottom + 26
    )
}
