//! Archives of images.

use std::io::Read;

use futures::FutureExt;
use oci::Digest;
use transfer::Archive;

use crate::Target;

/// An input is read as a tar, and also as lines `PATH CONTENT`, since a search would never hit a checksum or a digest. The
/// path `blob` stands for that of the content's digest, and `LAST` for the digest of the line before. The examples include
/// each compression, tars that follow each other, and a tar in a tar.
pub(crate) const ARCHIVES: Target = Target {
    name: "archives",
    check: |bytes| {
        count_images(bytes);
        count_images(&pack(&String::from_utf8_lossy(bytes)));
    },
    examples: || {
        let texts = [OCI, DOCKER, SIGNED].map(|lines| lines.as_bytes().to_vec());
        let (oci, docker) = (pack(OCI), pack(DOCKER));
        let wrapped = [[&oci[..], &docker].concat(), nested(&oci), pack(SIGNED), docker];
        texts
            .into_iter()
            .chain(wrapped)
            .chain(compressed(&oci))
            .chain([oci])
            .collect()
    },
};

const OCI: &str = r#"blob {}
blob {"config":{"digest":"LAST","size":2},"layers":[{"digest":"LAST"}]}
blob {"manifests":[{"digest":"LAST","platform":{"os":"linux","architecture":"arm","variant":"v7"}}]}
index.json {"manifests":[{"digest":"LAST","annotations":{"io.containerd.image.name":"a.test/b:1"}},{"digest":"LAST","annotations":{"io.enix.kuik.attachment":"a.test/b:sig"}}]}"#;
const DOCKER: &str = r#"b/layer.tar ->../a/layer.tar
a/layer.tar layer
config.json {"rootfs":{"diff_ids":["LAST","LAST"]}}
manifest.json [{"Config":"config.json","RepoTags":["a.test/b:1"],"Layers":["a/layer.tar","b/layer.tar"]}]"#;
/// An image in a folder with both lists, a signature as Hauler lists it, and a referrer as oras lists it.
const SIGNED: &str = r#"x/blob {"rootfs":{"diff_ids":[]}}
x/manifest.json [{"Config":"LAST","RepoTags":["a.test/c:1"]}]
x/blob {}
x/blob {"config":{"digest":"LAST","size":2},"layers":[]}
x/index.json {"manifests":[{"digest":"LAST","annotations":{"io.containerd.image.name":"a.test/b:1"}},{"digest":"LAST","annotations":{"kind":"dev.hauler/sigs","io.containerd.image.name":"a.test/b:1"}}]}
x/blob {"manifests":[],"subject":{"digest":"LAST"}}
x/index.json {"manifests":[{"digest":"LAST","annotations":{"org.opencontainers.image.ref.name":"1"}},{"digest":"LAST"}]}"#;

fn compressed(tar: &[u8]) -> [Vec<u8>; 4] {
    let encoders: [Box<dyn Read>; 4] = [
        Box::new(flate2::read::GzEncoder::new(tar, flate2::Compression::fast())),
        Box::new(zstd::stream::read::Encoder::new(tar, 1).unwrap()),
        Box::new(liblzma::read::XzEncoder::new(tar, 0)),
        Box::new(bzip2::read::BzEncoder::new(tar, bzip2::Compression::fast())),
    ];
    encoders.map(|mut encoder| {
        let mut bytes = Vec::new();
        encoder.read_to_end(&mut bytes).unwrap();
        bytes
    })
}

fn nested(inner: &[u8]) -> Vec<u8> {
    let (mut tar, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(inner.len() as u64);
    tar.append_data(&mut header, "images/a.tar", inner).unwrap();
    tar.into_inner().unwrap()
}

fn count_images(tar: &[u8]) -> usize {
    let Ok(archive) = Archive::read(tar) else { return 0 };
    let name = "a.test/b:1".parse().unwrap();
    let read = |listed| archive.image(listed, &name, &[]).now_or_never().unwrap();
    archive.listed().iter().flat_map(read).count()
}

fn pack(lines: &str) -> Vec<u8> {
    let (mut tar, mut last) = (tar::Builder::new(Vec::new()), Digest::sha256(b""));
    for (path, content) in lines.lines().filter_map(|line| line.split_once(' ')) {
        let (content, mut header) = (content.replace("LAST", last.as_str()), tar::Header::new_gnu());
        last = Digest::sha256(content.as_bytes());
        let path = path.replace("blob", &format!("blobs/sha256/{}", last.encoded()));
        if let Some(target) = content.strip_prefix("->") {
            header.set_entry_type(tar::EntryType::Symlink);
            header.set_size(0);
            tar.append_link(&mut header, path, target).ok();
        } else {
            header.set_size(content.len() as u64);
            tar.append_data(&mut header, path, content.as_bytes()).ok();
        }
    }
    tar.into_inner().unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_examples_reach_their_image() {
        for input in compressed(&pack(OCI)).into_iter().chain([nested(&pack(OCI))]) {
            assert_eq!(count_images(&input), 1);
        }
    }

    #[test]
    fn examples_have_an_image_unless_a_link_loops_or_leaves_the_archive() {
        let linked_to = |target| DOCKER.replace("../a/layer.tar", target);
        let inputs = [OCI, DOCKER, &linked_to("layer.tar"), &linked_to("../../../outside")];
        assert_eq!(inputs.map(|lines| count_images(&pack(lines))), [1, 1, 0, 0]);
    }
}
