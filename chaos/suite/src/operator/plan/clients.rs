//! The steps of clients between the actions.

use super::Planner;
use crate::operator::item::{Image, Part, Shape};
use crate::operator::step::Step;

impl Planner {
    /// Adds a random piece of ordinary use.
    pub(super) fn clients(&mut self) {
        match self.random.u8(..8) {
            0 => drop(self.pull_index()),
            1 | 2 => self.pull_shared(),
            3 => self.pull_signed(),
            4 => drop(self.pull_new(Shape::Small, &[Part::Layer])),
            5 => drop(self.pull_new(Shape::Small, &[Part::Digest])),
            6 if !self.pinned.is_empty() => self.steps.push(Step::Unpin(self.pinned.remove(0))),
            _ => {
                let image = self.pull_small();
                self.pin(image);
            }
        }
    }

    pub(super) fn pull_small(&mut self) -> Image {
        self.pull_new(Shape::Small, &[Part::Tag])
    }

    pub(super) fn pull_index(&mut self) -> Image {
        self.pull_new(Shape::Index, &[Part::Tag, Part::ArmTag])
    }

    /// Pulls a tag, and one of its manifests by digest.
    pub(super) fn pull_shared(&mut self) {
        let image = self.pull_index();
        let part = self.one_of(&[Part::Digest, Part::Copy]);
        self.steps.push(Step::Pull(vec![image.item(part)]));
    }

    /// Pulls an image with its signature, and mostly pins it.
    pub(super) fn pull_signed(&mut self) {
        let image = self.pull_new(Shape::Small, &[Part::Tag, Part::Signature]);
        if self.random.u8(..4) > 0 {
            self.pin(image);
        }
    }

    /// Moves the tag of an index, old or new, and pulls it for one platform.
    pub(super) fn move_tag(&mut self) {
        let known = self.tagged.iter().rev().find(|image| image.shape == Shape::Index);
        let image = known.copied().unwrap_or_else(|| self.pull_index());
        let pull = Step::Pull(vec![image.item(self.one_of(&[Part::Tag, Part::ArmTag]))]);
        self.steps.extend([pull.clone(), Step::MoveTag(image), pull]);
    }

    pub(super) fn pull_new(&mut self, shape: Shape, parts: &[Part]) -> Image {
        let image = self.new_image(shape);
        let items = parts.iter().map(|part| image.item(*part));
        self.steps.push(Step::Pull(items.collect()));
        if parts.contains(&Part::Tag) && matches!(shape, Shape::Small | Shape::Index) {
            self.tagged.push(image);
        }
        image
    }

    pub(super) fn new_image(&mut self, shape: Shape) -> Image {
        self.n_images += 1;
        Image {
            shape,
            number: self.n_images,
        }
    }

    fn pin(&mut self, image: Image) {
        self.pinned.push(image);
        self.steps.push(Step::Pin(vec![image]));
    }
}
