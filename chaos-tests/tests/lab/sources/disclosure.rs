//! The warning about a value that its source restricts after it was published.

use super::*;

#[test]
fn warning_about_restricted_attribute_outlasts_the_next_version() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let server = Server::start()?;
    serve_feed(&server, &[event(1, 1_700_000_000, &["tlp:green"])]);
    add(&lab, "misp-feed", &format!("{}/", server.url), "")?;

    for timestamp in [1_700_001_000, 1_700_002_000] {
        let mut version = event(1, timestamp, &["tlp:green"]);
        version["Event"]["Attribute"][0]["distribution"] = json!("0");
        serve_feed(&server, &[version]);

        let status = run(&lab, 0, 0)?.to_string();
        assert_eq!(status.matches("vatra erase").count(), 1, "{status}");
        assert!(!status.contains("bad.example"), "{status}");
    }
    Ok(())
}

#[test]
fn file_warns_only_about_loose_indicators_that_were_published() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let warns = |numbers: &[u64], label: &str| {
        let indicators = Value::from_iter(numbers.iter().map(|number| {
            json!({
                "id": format!("indicator--{}", uuid(*number)), "labels": [label],
                "pattern": format!("[domain-name:value = '{number}.example']"),
            })
        }));
        let report = import(&lab, &indicators.to_string(), "--format stix")?;
        anyhow::Ok(report.to_string().contains("vatra erase"))
    };

    assert!(!warns(&[1, 2, 3], "tlp:green")?);
    assert!(!warns(&[4, 5], "tlp:red")?);
    assert!(warns(&[1, 2], "tlp:red")?);
    assert!(warns(&[3], "tlp:red")?);
    Ok(())
}
