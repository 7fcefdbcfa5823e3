//! The tables and CAP messages that a member polls.

use std::collections::BTreeMap;

use anyhow::Result;
use chaos_tests::lab::Lab;
use jiff::{SignedDuration, Timestamp};

use crate::site_lab::SECONDS_MAX;
use crate::sources::server::Server;

/// The names and contents of the tables. `MEMBER` stands for the member that polls them, and `DATE` for a recent day.
const TABLES: [(&str, &str); 2] = [
    (
        "phishing",
        "domain,first_seen,comment,tlp\n\
         login.MEMBER.example,DATE,Fake portal,green\n\
         wrong.MEMBER.example,DATE 10:00:00,Redirector,green\n",
    ),
    (
        "botnet",
        "# Command servers\n\
         type;value;malware;reference\n\
         domain;c2.MEMBER[.]example;Sandworm;https://blog.example/1\n\
         ip;203.0.113.7;Sandworm;\n",
    ),
];

const PUBLIC: &str = "<scope>Public</scope>";
const AMBER: &str = "<scope>Restricted</scope><restriction>TLP:AMBER</restriction>";

/// The server of one member's sources.
pub(super) struct Documents {
    server: Server,
    member: &'static str,
    /// Yesterday's date. Values that were last seen long ago are not blocked.
    date: String,
    /// The identifiers of the messages in the feed.
    messages: Vec<String>,
    /// Counts the changes of the feed, and gives its entries their date.
    edition: usize,
}

impl Documents {
    /// Serves the [`TABLES`] and the severe warnings `Flood`, `Storm` and `Smoke`, and adds their sources at `node`.
    ///
    /// The warnings are sealed for all members. They are not of the class `flash`, so 0.4.0 does not mail them.
    pub(super) fn add(lab: &Lab, node: usize, member: &'static str) -> Result<Documents> {
        let yesterday = Timestamp::now() - SignedDuration::from_hours(24);
        let mut documents = Documents {
            server: Server::start()?,
            member,
            date: yesterday.strftime("%F").to_string(),
            messages: Vec::new(),
            edition: 0,
        };
        for (title, scope) in [("Flood", PUBLIC), ("Storm", PUBLIC), ("Smoke", AMBER)] {
            let head = format!("<msgType>Alert</msgType>{scope}");
            documents.issue(title, title, &head, "Stay inside.");
        }

        let url = &documents.server.url;
        let mut sources = vec![format!(
            "cap warnings --url {url}/feed --to UA,LT,PL --class routine"
        )];
        for (name, _) in TABLES {
            sources.push(format!(
                "document {name} --url {url}/{name} --format csv --unlabelled-tlp clear"
            ));
        }
        for source in sources {
            lab.run(node, &format!("source add {source} --every 1s"))?;
        }

        documents.wait_for_polls(lab)?;
        Ok(documents)
    }

    /// Issues an update of the public warning `title`.
    pub(super) fn update(&mut self, title: &str, instruction: &str) {
        let reference = format!("{},{title},2026-01-05T01:00:00Z", self.member);
        let head = format!("<msgType>Update</msgType>{PUBLIC}<references>{reference}</references>");
        let id = format!("{title}-{}", self.messages.len());
        self.issue(&id, title, &head, instruction);
    }

    /// Gives all documents a new date or entity tag without changing what they say, so that they are read again.
    pub(super) fn touch(&mut self) {
        self.edition += 1;

        let mut feed = "<feed xmlns='http://www.w3.org/2005/Atom'>".to_owned();
        for id in &self.messages {
            feed += &format!(
                "<entry><id>{id}</id><updated>2026-01-06T00:{:02}:00Z</updated>\
                 <link type='application/cap+xml' href='{}/{id}'/></entry>",
                self.edition, self.server.url
            );
        }
        self.server.put("/feed", feed + "</feed>");

        for (name, table) in TABLES {
            let table = table
                .replace("MEMBER", self.member)
                .replace("DATE", &self.date);
            self.server
                .put(&format!("/{name}"), table + &"\n".repeat(self.edition));
        }
    }

    /// Waits until each source has begun two more polls, and so has completed one.
    pub(super) fn wait_for_polls(&self, lab: &Lab) -> Result<()> {
        self.server.take_requests();

        let mut counts = BTreeMap::from([("/feed".to_owned(), 0)]);
        counts.extend(TABLES.map(|(name, _)| (format!("/{name}"), 0)));
        lab.wait_until(SECONDS_MAX, "two polls of each source", || {
            for request in self.server.take_requests() {
                counts.entry(request.target).and_modify(|count| *count += 1);
            }
            Ok(counts.values().all(|count| *count >= 2))
        })
        .map(drop)
    }

    fn issue(&mut self, id: &str, title: &str, head: &str, instruction: &str) {
        self.messages.push(id.to_owned());

        let message = format!(
            "<alert xmlns='urn:oasis:names:tc:emergency:cap:1.2'><identifier>{id}</identifier><sender>{member}</sender>\
             <sent>2026-01-05T0{hour}:00:00Z</sent><status>Actual</status>{head}<info><category>Met</category>\
             <event>{title}</event><urgency>Immediate</urgency><severity>Severe</severity><certainty>Observed</certainty>\
             <expires>2099-01-01T00:00:00Z</expires><headline>{title} in {member}</headline>\
             <description>Observed at several stations.</description><instruction>{instruction}</instruction>\
             <area><areaDesc>North</areaDesc><circle>50.4,30.5 10</circle></area></info></alert>",
            member = self.member,
            hour = self.messages.len(),
        );
        self.server.put(&format!("/{id}"), message);
        self.touch();
    }
}
