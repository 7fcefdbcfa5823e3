//! The rows of the store in which a node keeps the addresses and certificates of other nodes.
//!
//! An unreadable row must not prevent startup, because the charter has addresses too, and running nodes present their
//! certificates again. It is reported instead, and kept unchanged, also by a rebuild.

use std::net::SocketAddr;

use vatra_protocol::NodeKey;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::codec::{self, DecodeError};
use vatra_store::{Commit, MetaKey, ReadError, Reader};
use vatra_transport::ResolvedNames;

/// The content of the rows.
#[derive(Debug, Default)]
pub(crate) struct SavedPeers {
    /// Each node with its member and the addresses that it last announced.
    pub(crate) addresses: Vec<(NodeKey, String, Vec<SocketAddr>)>,
    pub(crate) names: ResolvedNames,
    /// The certificates that other nodes have presented. They have not been verified.
    pub(crate) certificates: Vec<SignedCertificate>,
    /// The rows that this version cannot read, in whole or in part.
    pub(crate) unreadable: Vec<(MetaKey, DecodeError)>,
}

impl SavedPeers {
    pub(crate) fn read(reader: &Reader) -> Result<SavedPeers, ReadError> {
        let mut saved = SavedPeers::default();
        for key in [
            MetaKey::ADDRESS_BOOK,
            MetaKey::RESOLVED_NAMES,
            MetaKey::CERTIFICATES,
        ] {
            if let Some(row) = reader.meta(key)?
                && let Err(error) = saved.add(key, &row)
            {
                saved.unreadable.push((key, error));
            }
        }

        Ok(saved)
    }

    /// Adds to `commit` a replacement for each unreadable row, with whatever could be read of it.
    pub(crate) fn clear_unreadable(&self, commit: &mut Commit) {
        let rows = self.encode().into_iter();
        commit
            .meta
            .extend(rows.filter(|(key, _)| self.is_unreadable(*key)));
    }

    /// Adds the rows to `commit`, except those that are unreadable in the store.
    pub(crate) fn save(&self, commit: &mut Commit) {
        let rows = self.encode().into_iter();
        commit
            .meta
            .extend(rows.filter(|(key, _)| !self.is_unreadable(*key)));
    }

    fn is_unreadable(&self, key: MetaKey) -> bool {
        self.unreadable.iter().any(|(row, _)| *row == key)
    }

    fn encode(&self) -> [(MetaKey, Vec<u8>); 3] {
        let certificates = Vec::from_iter(self.certificates.iter().map(SignedCertificate::encode));
        [
            (MetaKey::ADDRESS_BOOK, codec::encode(&self.addresses)),
            (MetaKey::RESOLVED_NAMES, codec::encode(&self.names)),
            (MetaKey::CERTIFICATES, codec::encode(&certificates)),
        ]
    }

    fn add(&mut self, key: MetaKey, row: &[u8]) -> Result<(), DecodeError> {
        if key == MetaKey::ADDRESS_BOOK {
            self.addresses = codec::decode(row, "the addresses of other nodes")?;
        } else if key == MetaKey::RESOLVED_NAMES {
            self.names = codec::decode(row, "the addresses of host names")?;
        } else {
            self.add_certificates(row)?;
        }

        Ok(())
    }

    /// Adds every certificate in `row` that can be decoded. Fails if there is another one.
    fn add_certificates(&mut self, row: &[u8]) -> Result<(), DecodeError> {
        let what = "the certificates of other nodes";
        let mut result = Ok(());
        for bytes in codec::decode::<Vec<Vec<u8>>>(row, what)? {
            match SignedCertificate::decode(&bytes) {
                Ok(certificate) => self.certificates.push(certificate),
                Err(error) => {
                    let reason = error.to_string();
                    result = Err(DecodeError { what, reason });
                }
            }
        }

        result
    }
}

#[cfg(test)]
mod tests {
    use vatra_store::{MemoryDisk, Store};

    use super::*;

    #[test]
    fn unreadable_row_is_kept_until_it_is_cleared() {
        for row in [vec![0xff], codec::encode(&vec![b"newer".to_vec()])] {
            let mut store = Store::open_memory(&MemoryDisk::new()).unwrap();
            let mut commit = Commit::default();
            commit.meta.push((MetaKey::CERTIFICATES, row.clone()));
            store.commit(&commit).unwrap();

            let saved = SavedPeers::read(&store.reader()).unwrap();
            assert_eq!(saved.unreadable.len(), 1);

            let mut commit = Commit::default();
            saved.save(&mut commit);
            store.commit(&commit).unwrap();
            assert_eq!(
                store.reader().meta(MetaKey::CERTIFICATES).unwrap(),
                Some(row)
            );

            let mut commit = Commit::default();
            saved.clear_unreadable(&mut commit);
            store.commit(&commit).unwrap();
            assert!(
                SavedPeers::read(&store.reader())
                    .unwrap()
                    .unreadable
                    .is_empty()
            );
        }
    }
}
