use proptest::prelude::*;

use super::*;

fn draft(seq: u64) -> EntryDraft {
    EntryDraft {
        realm: Realm::OPS,
        log: LogId([7; 16]),
        seq: Seq(seq),
        prev: if seq == 0 {
            EntryHash::ZERO
        } else {
            EntryHash([9; 32])
        },
        hlc: Hlc(0x0102_0304_0506_0708),
        class: Class::Priority,
        key: None,
    }
}

fn secret() -> Secret {
    Secret::from_seed(&[5; 32])
}

fn public() -> Public {
    Public::new(&secret().node_key().0).expect("valid key")
}

#[test]
fn unknown_class_is_scheduled_as_priority_and_keeps_its_number() {
    let entry = Entry::sign(&draft(3), vec![b"one".to_vec()], &secret()).expect("small");
    let mut bytes = entry.header().encode();
    bytes[73] = 200;

    let header = EntryHeader::decode(&bytes).expect("any class is valid");
    assert_eq!(header.class, Class::Priority);
    assert_eq!(header.encode(), bytes);
}

#[test]
fn modified_header_change_or_key_fails_verification() {
    let good = Entry::sign(&draft(3), vec![b"one".to_vec(), b"two".to_vec()], &secret())
        .expect("small")
        .into_entry();
    assert!(good.clone().check(&public()).is_ok());

    for offset in 0..HEADER_LEN {
        let mut bytes = good.header.encode();
        bytes[offset] ^= 1;
        let Ok(header) = EntryHeader::decode(&bytes) else {
            continue;
        };

        let forged = Entry {
            header,
            ..good.clone()
        };
        assert!(forged.check(&public()).is_err(), "header byte {offset}");
    }

    let mut forged = good.clone();
    forged.changes[1] = Slot::Present(b"twO".as_slice().into());
    assert_eq!(forged.check(&public()), Err(EntryError::Root));

    let other = Public::new(&Secret::from_seed(&[6; 32]).node_key().0).expect("valid key");
    assert_eq!(
        good.check(&other),
        Err(EntryError::Verify(VerifyError::BadSignature))
    );
}

#[test]
fn unauthorised_omission_is_not_permitted() {
    let mut entry = Entry::sign(&draft(0), vec![b"one".to_vec(), b"two".to_vec()], &secret())
        .expect("small")
        .into_entry();
    entry.changes[0] = Slot::Erased(Sha256::digest(b"one"));
    assert_eq!(
        changes_root(&entry.changes),
        entry.header.changes_root,
        "the root hash is unchanged by erasure"
    );
    assert!(
        !crate::erasure::DroppedChanges::default()
            .permits_omissions(&entry.clone().check(&public()).expect("valid signature"))
    );

    let again = Entry::decode_changes(&entry.encode_changes(), 2).expect("valid encoding");
    assert_eq!(again, entry.changes);
}

#[test]
fn signing_enforces_size_limits() {
    assert!(Entry::sign(&draft(0), vec![], &secret()).is_err());
    assert!(Entry::sign(&draft(0), vec![vec![0]; ENTRY_CHANGES_MAX], &secret()).is_ok());
    assert!(Entry::sign(&draft(0), vec![vec![0]; ENTRY_CHANGES_MAX + 1], &secret()).is_err());
    assert!(Entry::sign(&draft(0), vec![vec![0; CHANGE_BYTES_MAX + 1]], &secret()).is_err());
    assert!(Entry::sign(&draft(0), vec![vec![0; CHANGE_BYTES_MAX]; 3], &secret()).is_err());
}

#[test]
fn sequence_number_above_the_limit_fails_verification() {
    let check = |seq| {
        let signed = Entry::sign(&draft(seq), vec![b"one".to_vec()], &secret()).expect("small");
        signed.into_entry().check(&public())
    };

    assert!(check(SEQ_MAX).is_ok());
    assert_eq!(check(SEQ_MAX + 1), Err(EntryError::Seq));
}

proptest! {
    #[test]
    fn headers_and_changes_round_trip(changes in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 1..20),
                                   seq in 0..=SEQ_MAX, hlc in any::<u64>(), class in 0..4_u8) {
        let draft = EntryDraft {
            hlc: Hlc(hlc),
            class: Class::from_u8(class).expect("below 4"),
            ..draft(seq)
        };
        let entry = Entry::sign(&draft, changes, &secret())
            .expect("small")
            .into_entry();
        let header = EntryHeader::decode(&entry.header.encode()).expect("valid encoding");
        prop_assert_eq!(header, entry.header);

        let slots = Entry::decode_changes(&entry.encode_changes(), header.change_count)
            .expect("valid encoding");
        prop_assert_eq!(&slots, &entry.changes);

        let rebuilt = Entry {
            header,
            signature: entry.signature,
            changes: slots,
        };
        prop_assert!(rebuilt.check(&public()).is_ok());
    }

    #[test]
    fn arbitrary_bytes_never_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..600),
        count in any::<u16>(),
    ) {
        let _ = Entry::decode_changes(&bytes, count);
        if let Some(head) = bytes.first_chunk::<HEADER_LEN>() {
            let _ = EntryHeader::decode(head);
        }
    }
}

#[test]
fn signed_header_must_state_the_true_count_and_length() {
    let good = Entry::sign(&draft(3), vec![b"one".to_vec()], &secret()).expect("small");

    for (count, len, is_valid) in [(1, 3, true), (2, 3, false), (1, 2, false), (1, 4, false)] {
        let mut entry = good.entry().clone();
        entry.header.change_count = count;
        entry.header.changes_len = len;
        entry.signature = secret().sign(LABEL_ENTRY, &entry.header.encode());

        assert_eq!(entry.check(&public()).is_ok(), is_valid, "{count}, {len}");
    }
}
