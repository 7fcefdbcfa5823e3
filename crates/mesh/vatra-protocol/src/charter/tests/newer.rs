//! Charters with additions of a later version.

use super::*;

/// Returns the second epoch, which revokes a key and has all eleven items.
fn second_epoch(first: &Charter) -> CharterEpoch {
    CharterEpoch {
        epoch: 2,
        previous: first.hash(),
        revocations: vec![revocation_of(50)],
        extensions: [("later".to_owned(), vec![1])].into(),
        ..founding()
    }
}

fn revocation_of(seed: u8) -> Revocation {
    Revocation {
        key: root(seed).node_key(),
        name: String::new(),
        only_of: None,
        cutoff: Cutoff::default(),
    }
}

fn first_charter() -> Charter {
    Charter::from_first_epoch(signed(founding(), &[1, 2])).expect("enough votes")
}

/// Encodes `epoch` with a body that `change` has modified, signed by a majority.
fn modified(epoch: CharterEpoch, change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut epoch = signed(epoch, &[]);
    change(&mut epoch.body);
    epoch.sign(&root(1));
    epoch.sign(&root(2));
    epoch.encode()
}

/// Overwrites the byte at `offset` from the first occurrence of `marker`.
fn patch(body: &mut [u8], marker: &[u8], offset: usize, byte: u8) {
    let start = body.windows(marker.len()).position(|it| it == marker);
    body[start.expect("the body has the marker") + offset] = byte;
}

#[test]
fn additions_to_an_epoch_are_refused_by_name() {
    // Each is the marker, the offset and the new value of an array's header or a role.
    let cases: [(&[u8], usize, u8, &str); 5] = [
        (&[0x8b, 2], 0, 0x8c, "item 12 in one epoch"),
        (b"\x86\x62LT", 0, 0x87, "item 7 in one member"),
        (b"of LT\x01", 5, 3, "role 3 for LT"),
        (b"\x81\x82\x58\x20", 1, 0x85, "item 5 in one revocation"),
        (b"\x82\x80\x80", 0, 0x83, "item 3 in one cut"),
    ];

    for (marker, offset, byte, name) in cases {
        let epoch = second_epoch(&first_charter());
        let bytes = modified(epoch, |body| patch(body, marker, offset, byte));
        let error = SignedEpoch::decode(&bytes).expect_err("the addition is refused");
        let addition = name.to_owned();
        assert_eq!(error, CharterError::Newer { addition });
        assert!(error.to_string().contains(VERSION_REMEDY), "{error}");
    }
}

#[test]
fn epoch_may_end_after_its_tenth_item() {
    let bytes = modified(second_epoch(&first_charter()), |body| {
        body[0] -= 1;
        body.truncate(body.len() - b"\xa1\x65later\x41\x01".len());
    });
    let epoch = SignedEpoch::decode(&bytes).expect("the epoch is valid");
    assert!(epoch.epoch().extensions.is_empty());
}

#[test]
fn readable_epochs_and_revocations_take_effect() {
    let first = first_charter();
    let mut readable = first.clone();
    let second = signed(second_epoch(&first), &[1, 2]);
    readable.extend(second).expect("enough votes");

    let member = "UA".parse().expect("valid member code");
    let own = OwnRevocation::sign(first.founding_hash(), member, revocation_of(51), &root(1));
    let own = own.expect("valid revocation");
    readable.revoke(own.clone()).expect("signed by the member");

    let third = CharterEpoch {
        epoch: 3,
        ..second_epoch(&readable)
    };
    let third = modified(third, |body| {
        body[0] += 1;
        body.push(0);
    });

    for has_newer_epoch in [true, false] {
        let bytes = encoded(|e| {
            e.array(4)?;
            for epoch in readable.epochs() {
                e.bytes(&epoch.encode())?;
            }
            if has_newer_epoch {
                e.bytes(&third)?;
            } else {
                e.array(2)?.u8(1)?.str("a later kind of item")?;
            }
            own.encode(e)
        });

        let error = Charter::decode(&bytes).expect_err("the addition is refused");
        assert!(matches!(error, CharterError::Newer { .. }), "{error}");

        let merged = first.merged(&bytes).expect("the rest is valid");
        assert_eq!(merged.charter.as_ref(), Some(&readable));
        assert_eq!(merged.unread.as_ref(), Some(&error));
        assert_eq!(merged.unread_epoch, has_newer_epoch.then_some(3));
        assert!(!merged.peer_is_behind);
        assert_eq!(
            Charter::decode_readable(&bytes),
            Ok((readable.clone(), Some(error)))
        );
    }
}

#[test]
fn unreadable_rival_does_not_replace_the_newest_epoch() {
    let first = first_charter();
    let mut ours = first.clone();
    let second = signed(second_epoch(&first), &[1, 2]);
    ours.extend(second).expect("enough votes");

    let rival = modified(second_epoch(&first), |body| body[0] += 1);
    let bytes = encoded(|e| {
        e.array(3)?.bytes(&first.epochs()[0].encode())?;
        e.bytes(&rival)?.bytes(&rival).map(|_| ())
    });

    let merged = ours.merged(&bytes).expect("same federation");
    assert_eq!((merged.charter, merged.diverged), (None, Some(2)));
    assert!(merged.unread.is_some());
    assert_eq!(merged.unread_epoch, None);
}

#[test]
fn unreadable_epoch_is_believed_only_with_a_majority_and_in_its_place() {
    let first = first_charter();
    let unread_epoch = |epoch: CharterEpoch, signers: &[u8], is_forged: bool| {
        let mut epoch = signed(epoch, &[]);
        epoch.body[0] += 1;
        for signer in signers {
            epoch.sign(&root(*signer));
        }
        epoch.body.extend(is_forged.then_some(0));

        let bytes = encoded(|e| {
            e.array(2)?.bytes(&first.epochs()[0].encode())?;
            e.bytes(&epoch.encode()).map(|_| ())
        });
        let merged = first.merged(&bytes).expect("the rest is valid");
        assert!(merged.unread.is_some());
        merged.unread_epoch
    };

    let second = second_epoch(&first);
    assert_eq!(unread_epoch(second.clone(), &[1, 2], false), Some(2));
    assert_eq!(unread_epoch(second.clone(), &[1, 2], true), None);
    assert_eq!(unread_epoch(second.clone(), &[1, 60], false), None);

    let previous = [7; 32];
    let misplaced = CharterEpoch { previous, ..second };
    assert_eq!(unread_epoch(misplaced, &[1, 2], false), None);
}

#[test]
fn longer_root_key_needs_a_later_version_only_if_a_majority_has_signed_it() {
    let first = first_charter();
    let mut later = signed(second_epoch(&first), &[]);
    let key = root(3).root_key().0;
    let start = later.body.windows(key.len()).position(|it| it == key);
    let start = start.expect("the body has the key");
    later.body[start - 1] = 57;
    later.body.splice(start..start, [7; 25]);

    for signers in [&[1, 2][..], &[1]] {
        later.signatures.clear();
        for signer in signers {
            later.sign(&root(*signer));
        }

        let epoch = encoded(|e| {
            e.array(2)?
                .bytes(&later.body)?
                .array(1 + signers.len() as u64)?;
            e.array(2)?.bytes(&[7; 57])?.bytes(&[7; 114])?;
            for (root, signature) in &later.signatures {
                e.array(2)?.bytes(&root.0)?.bytes(signature)?;
            }
            Ok(())
        });
        let bytes = encoded(|e| {
            e.array(3)?
                .bytes(&first.epochs()[0].encode())?
                .bytes(&epoch)?;

            // The member with the new key has revoked a node.
            e.array(3)?.str("PL")?;
            revocation_of(51).encode(e)?;
            e.bytes(&[7; 114])?;
            Ok(())
        });

        let merged = first.merged(&bytes);
        if signers.len() == 2 {
            assert_eq!(merged.expect("the rest is valid").unread_epoch, Some(2));
            assert_eq!(
                Charter::decode_readable(&bytes).expect("it is valid").0,
                first
            );
        } else {
            assert!(matches!(merged, Err(CharterError::Malformed { .. })));
        }
    }
}
