//! Converts tag rules to gRPC messages, and back.

use settings::tag_rules::WrittenRule;

use crate::v1::TagRule;

impl From<TagRule> for WrittenRule {
    fn from(
        TagRule {
            pattern,
            frozen_at,
            freshness,
            cool_down,
        }: TagRule,
    ) -> Self {
        Self {
            pattern,
            frozen_at,
            freshness,
            cool_down,
        }
    }
}

impl From<WrittenRule> for TagRule {
    fn from(
        WrittenRule {
            pattern,
            frozen_at,
            freshness,
            cool_down,
        }: WrittenRule,
    ) -> Self {
        Self {
            pattern,
            frozen_at,
            freshness,
            cool_down,
        }
    }
}
