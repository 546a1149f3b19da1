//! The size of an image for a host that has an earlier one.

use super::*;

/// Updates `host` with an image, and returns the bytes that it was sent.
pub(super) fn send(mut image: Image, host: &mut Tree) -> usize {
    let mut reader = ImageReader::default();
    let offer = image.offer().unwrap();
    let progress = reader.push(Piece::parse(&offer).unwrap(), LEVEL);
    assert!(matches!(progress, Ok(ImageProgress::Offered)));

    let known = reader.build_on(Some(host.clone()), image.zxid());
    let mut writer = DeltaWriter::new(KnownBlocks { hashes: known.hashes.clone(), ..*known });

    let mut sent = offer.len();
    loop {
        let Some(piece) = writer.advance(&mut image) else { continue };
        sent += piece.len();

        let progress = reader.push(Piece::parse(&piece).unwrap(), LEVEL).unwrap();
        if let ImageProgress::Complete(tree) = progress {
            *host = *tree;
            return sent;
        }
    }
}

fn put(it: &mut Fixture, path: &str, length: usize) {
    let mut dice = Dice(it.tree.zxid());
    let text = String::from_iter((0..length).map(|_| char::from(dice.below(128) as u8)));

    it.make(path, NewNode::File, 0o644).unwrap();
    it.write(path, &text).unwrap();
}

#[test]
fn an_image_grows_with_the_change_and_not_with_the_scope() {
    let mut it = fixture();
    (0..6).for_each(|number| put(&mut it, &format!("/a/a/{number}"), 900_000));
    (0..3000).for_each(|number| put(&mut it, &format!("/a/b/{number}"), 20));
    put(&mut it, "/b/a/outside", 100);

    let mut host = Tree::new();
    assert!(send(image(&it.tree, 2), &mut host) > 5_400_000);

    let changes: [fn(&mut Fixture); 7] = [
        |_| {},
        |it| put(it, "/a/a/new", 100),
        |it| _ = it.chmod("/a/a/3", 0o600).unwrap(),
        |it| _ = it.remove("/a/b/1500").unwrap(),
        |it| _ = it.rename("/b/a", "/a/arrived").unwrap(),
        |it| _ = it.rename("/a/a", "/a/arrived/deeper").unwrap(),
        |it| _ = it.rename("/a/b", "/b/left").unwrap(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        change(&mut it);

        let sent = send(image(&it.tree, 2), &mut host);
        assert!(sent < 40_000, "change {number} took {sent} bytes");
        assert_eq!(host.projection_digest(), image(&it.tree, 2).into_tree().projection_digest());
    }
}

#[test]
fn blocks_that_only_seem_equal_are_detected() {
    let mut it = fixture();
    put(&mut it, "/a/f", 50_000);

    let mut reader = ImageReader::default();
    let known = reader.build_on(Some(image(&it.tree, 2).into_tree()), 1);
    let mut known = KnownBlocks { hashes: known.hashes.clone(), ..*known };
    known.hashes.swap(5, 6);

    let piece = DeltaWriter::new(known).advance(&mut image(&it.tree, 2)).unwrap();
    assert!(reader.push(Piece::parse(&piece).unwrap(), LEVEL).is_err());
}

#[test]
fn an_older_release_learns_from_an_offer_that_it_is_too_old() {
    let offer = image(&fixture().tree, 2).offer().unwrap();
    let read = ImageReader::default().push(Piece::parse(&offer).unwrap(), READ_SCOPE_LEVEL);
    assert!(matches!(read, Err(entry::EntryError::Newer(_))));
}
