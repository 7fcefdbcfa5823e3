//! CAP messages that split, join, clear and cancel warnings, in every order of arrival.

use std::collections::BTreeMap;

use super::*;

use chaos_tests::lab::elements;

/// Returns the message that `spec` describes as `<number> <kind> <areas> <references>`, with one character for each
/// area and reference. It is sent at the hour of its number, and its headline is that number.
fn message(sender: &str, spec: &str) -> String {
    let mut words = spec.split(' ');
    let [number, kind, areas, references] =
        std::array::from_fn(|_| words.next().unwrap_or_default());
    let references = String::from_iter(
        references
            .chars()
            .map(|other| format!("{sender},{other},2026-11-02T0{other}:00:00Z ")),
    );
    let areas = String::from_iter(
        areas
            .chars()
            .map(|name| format!("<area><areaDesc>{name}</areaDesc></area>")),
    );

    let has_info = !matches!(kind, "Cancel" | "Empty");
    let (kind, response) = match kind {
        "Empty" => ("Update", ""),
        "AllClear" => ("Update", kind),
        _ => (kind, "Evacuate"),
    };
    let mut info = format!(
        "<info><category>Met</category><event>Flood</event><responseType>{response}</responseType>\
         <severity>Extreme</severity><headline>{number}</headline>{areas}</info>"
    );
    if !has_info {
        info.clear();
    }

    format!(
        "<alert xmlns='urn:oasis:names:tc:emergency:cap:1.2'><identifier>{number}</identifier>\
         <sender>{sender}</sender><sent>2026-11-02T0{number}:00:00Z</sent><status>Actual</status>\
         <msgType>{kind}</msgType><scope>Public</scope><references>{references}</references>{info}</alert>"
    )
}

/// Describes the active warnings of `sender` as `<area><headline>`.
fn in_force(lab: &Lab, sender: &str) -> Result<String> {
    let mut warnings = Vec::new();
    for alert in lab
        .client(0)
        .alerts(&format!("status=active&external_id=cap:{sender}*"))?
    {
        for area in elements(&alert["areas"]) {
            warnings.push(text(area, "description") + &text(&alert, "title"));
        }
    }

    warnings.sort();
    Ok(warnings.join(" "))
}

#[test]
fn warnings_in_force_do_not_depend_on_the_order_of_arrival() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let table = [
        ("chain", ["1 Alert A", "2 Update A 1", "3 Update A 2"], "A3"),
        ("star", ["1 Alert A", "2 Update A 1", "3 Update A 1"], "A3"),
        (
            "split",
            ["1 Alert AB", "2 Update A 1", "3 Update B 1"],
            "A2 B3",
        ),
        (
            "join",
            ["1 Alert A", "2 Alert B", "3 Update AB 12"],
            "A3 B3",
        ),
        ("cancel", ["1 Alert A", "2 Update A 1", "3 Cancel - 2"], ""),
        (
            "clear",
            ["1 Alert A", "2 Update AB 1", "3 AllClear AB 2"],
            "",
        ),
        (
            "partial",
            ["1 Alert A", "2 Update AB 1", "3 AllClear A 2"],
            "B2",
        ),
        (
            "stepwise",
            ["1 Alert ABC", "2 AllClear A 1", "3 AllClear B 1"],
            "C1",
        ),
        ("gap", ["1 Alert A", "2 Empty - 1", "3 Update A 2"], "A3"),
        ("gap-end", ["1 Alert A", "2 Empty - 1", "3 Cancel - 2"], ""),
        (
            "gap-clear",
            ["1 Alert A", "2 Empty - 1", "3 AllClear A 2"],
            "",
        ),
        (
            "gap-partial",
            ["1 Alert AB", "2 Empty - 1", "3 AllClear A 2"],
            "B1",
        ),
    ];

    let mut failures = Vec::new();
    for (name, messages, expected) in table {
        for order in ["012", "021", "102", "120", "201", "210"] {
            let sender = format!("{name}-{order}");

            // The second round shows that no message applies twice.
            for round in 1..=2 {
                for index in order.bytes() {
                    import(
                        &lab,
                        &message(&sender, messages[usize::from(index - b'0')]),
                        "",
                    )?;
                }

                let found = in_force(&lab, &sender)?;
                if found != expected {
                    failures.push(format!("{sender}, round {round}: {found}"));
                }
            }
        }
    }

    assert!(failures.is_empty(), "{failures:#?}");

    // An update without `info` never becomes an alert that partners can read.
    for alert in lab.client(0).alerts("external_id=cap:gap*")? {
        if text(&alert, "external_id").ends_with("|2") {
            assert_eq!(alert["audience"], json!(["UA"]), "{alert}");
        }
    }
    Ok(())
}

#[test]
fn reissued_bulletin_leaves_each_period_with_its_alert() -> Result<()> {
    let mut blocks = String::new();
    for area in ["A", "B", "C"] {
        for (hour, severity) in [(1, "Moderate"), (2, "Severe"), (3, "Severe")] {
            blocks += &format!(
                "<info><category>Met</category><event>Wind</event><severity>{severity}</severity>\
                 <expires>2099-01-01T0{hour}:00:00Z</expires><headline>{area}{hour}</headline>\
                 <area><areaDesc>{area}</areaDesc></area></info>"
            );
        }
    }

    let lab = Lab::first_running(&["UA", "LT"])?;
    let issue = |spec: &str| -> Result<BTreeMap<String, String>> {
        let bulletin = message("met", spec).replace("</alert>", &format!("{blocks}</alert>"));
        import(&lab, &bulletin, "")?;

        let alerts = lab.client(0).alerts("status=active")?;
        Ok(alerts
            .iter()
            .map(|it| (text(it, "title"), text(it, "id")))
            .collect())
    };

    let mut ids = issue("1 Empty")?;
    assert_eq!(ids.len(), 9);
    assert_eq!(issue("2 Empty - 1")?, ids);

    for title in ["A1", "B2", "C3"] {
        let id = ids.remove(title).context("the warning is active")?;
        lab.json(0, &format!("alert resolve {id} --reason over"))?;
    }
    assert_eq!(issue("3 Empty - 2")?, ids);
    assert_eq!(issue("4 Empty - 3")?, ids);

    let id = ids.remove("B1").context("the warning is active")?;
    lab.json(0, &format!("erase {id} --reason mistake"))?;
    assert_eq!(issue("5 Empty - 4")?, ids);
    Ok(())
}

#[test]
fn update_without_info_changes_nothing_but_continues_the_chain() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    import(&lab, &message("kept", "1 Alert A"), "")?;
    let before = lab.client(0).alerts("")?;

    assert_eq!(
        import(&lab, &message("kept", "2 Empty - 1"), "")?["updated"],
        1
    );
    assert_eq!(
        import(&lab, &message("kept", "2 Empty - 1"), "")?["unchanged"],
        1
    );

    let after = lab.client(0).alerts("")?;
    assert_eq!(after.len(), 1);
    for field in [
        "title", "body", "severity", "status", "areas", "actions", "sectors",
    ] {
        assert_eq!(after[0][field], before[0][field], "{field}");
    }

    for outcome in ["skipped", "unchanged"] {
        let report = import(&lab, &message("orphan", "2 Empty - 1"), "")?;
        assert_eq!(report[outcome], 1);
    }

    for spec in ["1 Alert A", "3 Empty - 12", "2 Update A 1"] {
        import(&lab, &message("early", spec), "")?;
    }
    assert_eq!(in_force(&lab, "early")?, "A2");

    // Each of the messages arrives last once.
    let chain = ["1 Alert A", "2 Empty - 1", "3 Empty - 2", "4 Cancel - 3"];
    for order in ["3210", "0321", "3102", "2103"] {
        for index in order.bytes() {
            import(&lab, &message(order, chain[usize::from(index - b'0')]), "")?;
        }
        assert_eq!(in_force(&lab, order)?, "", "{order}");
    }

    Ok(())
}

#[test]
fn feed_without_content_is_empty() -> Result<()> {
    for (kind, document) in [
        ("cap", message("desk", "1 Alert A")),
        ("document", "# TLP:GREEN\nbad.example\n".to_owned()),
    ] {
        let lab = Lab::first_running(&["UA", "LT"])?;
        let server = Server::start()?;
        server.put("/feed", document);
        add(
            &lab,
            kind,
            &format!("{}/feed", server.url),
            "--unlabelled-tlp green",
        )?;

        server.respond("/feed", 204, "");
        run(&lab, 0, 0)?;
        assert_eq!(active(&lab)?.len(), 1, "{kind}");
        assert_eq!(pending(&lab)?.len(), 1, "{kind}");
    }

    Ok(())
}

#[test]
fn warning_without_expiry_that_leaves_its_feed_needs_a_decision() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let server = Server::start()?;
    server.put("/now.xml", message("desk", "1 Alert A"));
    add(&lab, "cap", &format!("{}/now.xml", server.url), "")?;

    for (spec, waiting) in [("2 Update A 1", 0), ("3 Alert B", 1)] {
        server.put("/now.xml", message("desk", spec));
        run(&lab, 0, 0)?;
        assert_eq!(pending(&lab)?.len(), waiting);
    }
    assert_eq!(in_force(&lab, "desk")?, "A2 B3");

    lab.json(0, "inbox release --from feed")?;
    assert_eq!(in_force(&lab, "desk")?, "B3");
    Ok(())
}

#[test]
fn local_decision_holds_for_the_whole_chain_unless_the_warning_spreads() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    for (sender, command, spread) in [("erased", "erase", ""), ("ended", "alert resolve", "A5 B5")]
    {
        import(&lab, &message(sender, "1 Alert A"), "")?;
        let id = text(&lab.client(0).alerts("status=active")?[0], "id");
        lab.json(0, &format!("{command} {id} --reason mistake"))?;

        for spec in ["2 Update A 1", "3 Empty - 2", "4 Update A 3"] {
            assert_eq!(
                import(&lab, &message(sender, spec), "")?["skipped"],
                1,
                "{sender}: {spec}"
            );
        }
        import(&lab, &message(sender, "5 Update AB 4"), "")?;
        assert_eq!(in_force(&lab, sender)?, spread);
    }

    Ok(())
}
