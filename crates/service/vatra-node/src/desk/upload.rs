//! The file of contacts or shifts in a request.

use std::sync::Arc;

use vatra_api_types::{
    ExtractedContacts, OutlineBody, TableColumn, TableKind, TableOutline, UploadedFile, VcardBody,
};
use vatra_formats::import::{FileOptions, label_in_name, roster};
use vatra_protocol::FieldError;
use vatra_schema::enums::{ContactStatus, Tlp};
use vatra_schema::view::ContactView;

/// A file, which a request gives either as text or as bytes.
pub(super) struct Upload {
    pub(super) bytes: Vec<u8>,
    pub(super) options: FileOptions,
    /// The label that its name mentions.
    pub(super) label: Option<Tlp>,
    /// The field of the request that has it.
    pub(super) field: &'static str,
}

impl Upload {
    pub(super) fn new(
        text: Option<String>,
        file: Option<UploadedFile>,
    ) -> Result<Upload, FieldError> {
        let name = file.as_ref().and_then(|file| file.name.as_deref());
        if name.is_some_and(|name| name.chars().count() > UploadedFile::NAME_CHARS_MAX) {
            let problem = format!("has more than {} characters", UploadedFile::NAME_CHARS_MAX);
            return Err(FieldError::new("file.name", problem, "shorten the name"));
        }

        match (text, file) {
            (Some(text), None) => Ok(Upload {
                bytes: text.into_bytes(),
                options: FileOptions::default(),
                label: None,
                field: "text",
            }),
            (None, Some(file)) => Ok(Upload {
                options: FileOptions::parse(file.encoding.as_deref(), file.sheet, file.columns)?,
                bytes: file.content,
                label: file.name.as_deref().and_then(label_in_name),
                field: "file",
            }),
            (None, None) => Err(FieldError::new("text", "is missing", "add text or file")),
            (Some(_), Some(_)) => Err(FieldError::new(
                "file",
                "cannot be combined with text",
                "remove one of them",
            )),
        }
    }
}

/// Reads the contacts in a vCard file or a table. Blocks while it parses.
///
/// A row with an unreadable number keeps the numbers that its contact has in `roster`.
pub fn extract_contacts(
    body: VcardBody,
    roster: &[Arc<ContactView>],
) -> Result<ExtractedContacts, FieldError> {
    let Upload {
        bytes,
        options,
        label,
        field,
    } = Upload::new(body.text, body.file)?;
    let mut found = roster::contacts(&bytes, &options, field)?;
    for contact in &mut found.contacts {
        contact.tlp = contact.tlp.max(label);

        let id = contact
            .external_id
            .as_ref()
            .filter(|id| found.incomplete.contains(*id));
        let is_stored = |it: &&Arc<ContactView>| {
            it.external_id.as_ref() == id && it.status == ContactStatus::Active
        };
        if let Some(stored) = id.and_then(|_| roster.iter().find(is_stored)) {
            let mut kept = stored.phones.clone();
            kept.retain(|old| contact.phones.iter().all(|new| new.number != old.number));
            contact.phones.extend(kept);
            contact.tlp = contact.tlp.max(Some(stored.tlp));
        }
    }

    Ok(ExtractedContacts {
        contacts: found.contacts,
        warnings: found.warnings,
        ignored_columns: found.ignored_columns,
    })
}

/// Lists the sheets and columns of a file. Blocks while it parses.
pub fn outline_table(body: OutlineBody) -> Result<TableOutline, FieldError> {
    let Upload {
        bytes,
        options,
        field,
        ..
    } = Upload::new(None, Some(body.file))?;
    let outline = match body.kind {
        TableKind::Contacts => roster::contacts_outline(&bytes, &options),
        TableKind::Rota => roster::schedule_outline(&bytes, &options),
    };
    let outline = outline.map_err(|problem| problem.into_field_error(field))?;

    let columns = outline
        .columns
        .into_iter()
        .map(|(heading, meaning)| TableColumn {
            heading,
            meaning: meaning.map(str::to_owned),
        });
    Ok(TableOutline {
        sheets: outline.sheets,
        columns: columns.collect(),
        meanings: outline.meanings.into_iter().map(str::to_owned).collect(),
    })
}
