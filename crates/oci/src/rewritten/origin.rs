//! Finds the original of an image in a pod. This file defines how to distinguish rewritten images from images of other
//! registries on the node.

use super::{originals, rewrite, split};
use crate::name::SourceHost;
use crate::reference::ImageReference;

/// The origin of an image in a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin<'noted> {
    /// The image was not rewritten: it is as the user wrote it.
    Written,
    /// The image was rewritten from this original, according to the pod's annotation.
    Noted(&'noted str),
    /// The image points to the proxy, and no annotation matches. These are the possible originals, the most likely
    /// first.
    Likely(Vec<String>),
}

impl<'noted> Origin<'noted> {
    /// Returns the origin of `image`, in a pod with `noted` as the annotated original, if the proxies use `proxy_port`.
    ///
    /// An image with any other port of the node is from the user's own registry, unless `noted` was rewritten to
    /// `image`. In that case the proxies used that port earlier.
    pub fn of(image: &str, noted: Option<&'noted str>, proxy_port: u16) -> Self {
        let Some((port, stripped)) = split(image) else {
            return Self::Written;
        };
        match noted.filter(|original| became(original, image)) {
            Some(original) => Self::Noted(original),
            None if port == proxy_port => Self::Likely(likely(stripped, noted)),
            None => Self::Written,
        }
    }

    /// Returns the most likely original; `None` if the image was not rewritten.
    pub fn likeliest(self) -> Option<String> {
        match self {
            Self::Written => None,
            Self::Noted(original) => Some(original.to_owned()),
            Self::Likely(originals) => originals.into_iter().next(),
        }
    }
}

/// Returns true if `original` was rewritten to `image`, for any port.
///
/// An original never names the node itself: otherwise a rewritten image could confirm itself as its original.
pub fn became(original: &str, image: &str) -> bool {
    let is_image = |(port, _stripped)| rewrite(original, port).is_ok_and(|rewritten| rewritten == image);
    split(original).is_none() && split(image).is_some_and(is_image)
}

/// Returns the possible originals. An outdated annotation still reveals the registry.
fn likely(stripped: &str, noted: Option<&str>) -> Vec<String> {
    let originals = originals(stripped);
    let Some(known) = noted.and_then(host) else {
        return originals;
    };
    let same = originals.iter().filter(|image| host(image).as_ref() == Some(&known));
    let same: Vec<String> = same.cloned().collect();
    if same.is_empty() { originals } else { same }
}

fn host(image: &str) -> Option<SourceHost> {
    Some(image.parse::<ImageReference>().ok()?.repository.host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn likeliest(image: &str, noted: Option<&str>) -> Option<String> {
        Origin::of(image, noted, 7439).likeliest()
    }

    #[test]
    fn an_image_of_another_registry_on_the_node_was_not_rewritten() {
        for image in [
            "localhost:32000/team/app:1",
            "127.0.0.1:5000/a",
            "quay.io/a",
            "localhost/a",
        ] {
            assert_eq!(Origin::of(image, None, 7439), Origin::Written, "{image}");
            assert_eq!(
                Origin::of(image, Some("quay.io/other"), 7439),
                Origin::Written,
                "{image}"
            );
            assert_eq!(Origin::of(image, Some(image), 7439), Origin::Written, "{image}");
        }
    }

    #[test]
    fn a_matching_annotation_reveals_the_original_for_any_port() {
        for image in ["localhost:7439/reg.io-5000/a:1", "localhost:5555/reg.io-5000/a:1"] {
            let noted = "reg.io:5000/a:1";
            assert_eq!(Origin::of(image, Some(noted), 7439), Origin::Noted(noted), "{image}");
        }
    }

    #[test]
    fn an_outdated_annotation_reveals_only_the_registry() {
        let image = "localhost:7439/reg.io-5000/a:2";
        assert_eq!(likeliest(image, Some("reg.io:5000/a:1")).unwrap(), "reg.io:5000/a:2");
        assert_eq!(likeliest(image, Some("reg.io-5000/a:1")).unwrap(), "reg.io-5000/a:2");
        assert_eq!(likeliest(image, Some("nginx")).unwrap(), "reg.io:5000/a:2");
        assert_eq!(likeliest("localhost:5555/nginx:2", Some("nginx:1")), None);
    }

    #[test]
    fn a_rewritten_image_does_not_confirm_itself_as_original() {
        let image = "localhost:7439/quay.io/private:1";
        for noted in [
            image,
            "localhost:1/quay.io/private:1",
            "127.0.0.1:7439/quay.io/private:1",
        ] {
            let expected = Origin::Likely(vec!["quay.io/private:1".to_owned()]);
            assert_eq!(Origin::of(image, Some(noted), 7439), expected, "{noted}");
        }
    }

    #[test]
    fn the_proxy_is_recognized_by_all_addresses_of_the_node() {
        for node in ["localhost", "127.0.0.1", "[::1]", "0.0.0.0"] {
            let image = format!("{node}:7439/nginx:1");
            assert_eq!(likeliest(&image, None).unwrap(), "nginx:1", "{node}");
        }
    }
}
