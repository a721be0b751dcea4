//! Archives of images.

use futures::FutureExt;
use oci::Digest;
use transfer::Archive;

use crate::Target;

/// An input is read as a tar, and also as lines `PATH CONTENT`, since a search would never hit a checksum or a digest. The
/// path `blob` stands for that of the content's digest, and `LAST` for the digest of the line before.
pub(crate) const ARCHIVES: Target = Target {
    name: "archives",
    check: |bytes| {
        count_images(bytes);
        count_images(&pack(&String::from_utf8_lossy(bytes)));
    },
    examples: || {
        [OCI, DOCKER]
            .iter()
            .flat_map(|lines| [lines.as_bytes().to_vec(), pack(lines)])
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
    fn examples_have_an_image_unless_a_link_loops_or_leaves_the_archive() {
        let linked_to = |target| DOCKER.replace("../a/layer.tar", target);
        let inputs = [OCI, DOCKER, &linked_to("layer.tar"), &linked_to("../../../outside")];
        assert_eq!(inputs.map(|lines| count_images(&pack(lines))), [1, 1, 0, 0]);
    }
}
