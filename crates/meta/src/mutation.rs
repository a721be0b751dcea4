//! Mutations: the changes that an entry makes.

use crate::family::Family;

/// One record put or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutation {
    /// The class of the record.
    pub family: Family,
    /// Key of the record within its family.
    pub key: Vec<u8>,
    /// Its new value; `None` deletes it.
    pub value: Option<Vec<u8>>,
}
