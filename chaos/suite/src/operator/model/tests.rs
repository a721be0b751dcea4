use super::*;
use crate::operator::item::Part;

const ROOMY: Room = Room {
    is_tight: false,
    home: Home::Nodes,
    is_store_usable: true,
};
const TIGHT: Room = Room {
    is_tight: true,
    ..ROOMY
};
const TIGHT_WITH_STORE: Room = Room {
    home: Home::Store,
    ..TIGHT
};

fn small(number: u32) -> Item {
    let shape = Shape::Small;
    Image { shape, number }.item(Part::Tag)
}

fn large(number: u32) -> Item {
    let shape = Shape::Large;
    Image { shape, number }.item(Part::Tag)
}

fn model_of(items: &[Item]) -> Model {
    let mut model = Model::default();
    items.iter().for_each(|item| model.pulled(*item, ROOMY));
    model
}

fn fill(model: &mut Model, room: Room) {
    (0..12).for_each(|number| model.pulled(large(number), room));
}

#[test]
fn removal_takes_tag_and_signature_but_no_digest_and_no_pinned_image() {
    let [signature, digest] = [Part::Signature, Part::Digest].map(|part| small(1).image.item(part));
    let mut model = model_of(&[small(1), signature, digest, small(2), small(3)]);
    model.pinned(&[small(2).image]);
    model.removed(&[small(1).image, small(2).image]);
    assert_eq!(model.owed(), [digest, small(2), small(3)]);
}

#[test]
fn promised_grace_brings_removed_images_back_only_if_there_is_room() {
    for (room, is_owed) in [(ROOMY, true), (TIGHT, false)] {
        let mut model = model_of(&[small(1)]);
        fill(&mut model, ROOMY);
        model.removed(&[small(1).image]);
        model.reprieved(room);
        assert_eq!(model.owed().contains(&small(1)), is_owed);
    }
}

#[test]
fn expiry_spares_pinned_images_with_their_signatures() {
    let signature = small(1).image.item(Part::Signature);
    let mut model = model_of(&[small(1), signature, small(2), small(4)]);
    model.pinned(&[small(1).image, small(4).image]);
    model.unpinned(small(4).image);
    model.expired();
    assert_eq!(model.owed(), [small(1), signature]);
}

#[test]
fn image_that_its_source_has_lost_neither_expires_nor_makes_room() {
    let mut model = model_of(&[small(1), small(2)]);
    model.lost_by_source(small(1).image);
    fill(&mut model, TIGHT);
    model.expired();
    assert_eq!(model.owed(), [small(1)]);
}

#[test]
fn oversized_image_is_not_owed_and_evicts_nothing() {
    let (mut model, mut oversized) = (model_of(&[small(1)]), small(2));
    oversized.image.shape = Shape::Oversized;
    model.audited();
    model.pulled(oversized, TIGHT);
    assert_eq!(model.owed(), [small(1)]);
}

#[test]
fn full_disks_keep_the_pinned_and_the_newest_images() {
    let mut model = model_of(&[small(1), small(2)]);
    model.pinned(&[small(1).image]);
    fill(&mut model, TIGHT);
    assert_eq!(model.owed(), [small(1), large(9), large(10), large(11)]);
    model.audited();
    model.pulled(small(3), TIGHT);
    assert_eq!(model.owed(), [small(1), small(3)]);
}

#[test]
fn store_makes_room_without_a_loss_and_takes_nothing_new_while_it_is_away() {
    let mut model = Model::default();
    fill(&mut model, TIGHT_WITH_STORE);
    let away = Room {
        is_store_usable: false,
        ..TIGHT_WITH_STORE
    };
    model.pulled(small(1), away);
    assert_eq!(model.owed(), Vec::from_iter((0..12).map(large)));
}

#[test]
fn other_volumes_keep_the_items_that_they_or_the_bucket_have() {
    let (old, new, unsafe_yet) = (small(1), small(2), small(3));
    let cases: [(Home, Volumes, &[Item]); 6] = [
        (Home::Nodes, Volumes::AllEmpty, &[]),
        (Home::Nodes, Volumes::AllFromSnapshot, &[old]),
        (Home::Nodes, Volumes::OneLeftFromSnapshot(0), &[old]),
        (Home::Nodes, Volumes::OneLeft(0), &[old, new]),
        (Home::Store, Volumes::AllFromSnapshot, &[old, new]),
        (Home::Both, Volumes::AllEmpty, &[old, new]),
    ];
    for (home, volumes, expected) in cases {
        let mut model = model_of(&[old]);
        model.secured(home);
        model.snapshot_taken();
        model.pulled(new, ROOMY);
        model.secured(home);
        model.pulled(unsafe_yet, ROOMY);
        model.replaced(volumes);
        assert_eq!(model.owed(), expected, "{home}, {volumes:?}");
    }
}

#[test]
fn bucket_does_not_count_once_the_blobs_move_out_of_it() {
    let mut model = model_of(&[small(1)]);
    model.secured(Home::Store);
    model.lives_in(Home::Nodes);
    assert_eq!(model.owed(), [small(1)]);
    model.replaced(Volumes::AllEmpty);
    assert_eq!(model.owed(), []);
}
