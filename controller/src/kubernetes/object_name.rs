//! The name of an object on the command line.

use std::str::FromStr;

/// A namespaced object, written `namespace/name`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectName {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// The text is not of the form `namespace/name`.
#[derive(Debug, thiserror::Error)]
#[error("expected NAMESPACE/NAME")]
pub struct ObjectNameError;

impl FromStr for ObjectName {
    type Err = ObjectNameError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('/') {
            Some((namespace, name)) if !namespace.is_empty() && !name.is_empty() && !name.contains('/') => Ok(Self {
                namespace: namespace.to_owned(),
                name: name.to_owned(),
            }),
            _ => Err(ObjectNameError),
        }
    }
}
