//! Archives in many wrappings, and the lists that other programs write.

use std::io::Write;

use futures::{FutureExt, TryStreamExt};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

type Tree = Vec<(String, Vec<u8>)>;

/// An image or an artifact, with its files in an OCI layout.
#[derive(Clone)]
struct Sample {
    digest: Digest,
    config: Digest,
    layers: Vec<Digest>,
    files: Tree,
}

fn blob(bytes: &[u8]) -> (String, Vec<u8>) {
    (blob_path(&Digest::sha256(bytes)), bytes.to_vec())
}

fn sample_with(seed: &str, change: impl FnOnce(&mut Value)) -> Sample {
    let contents = ["a", "b"].map(|layer| format!("layer {layer} of {seed}"));
    let layers = contents
        .each_ref()
        .map(|content| Digest::sha256(content.as_bytes()))
        .to_vec();
    let config = json!({"os": "linux", "architecture": "amd64", "rootfs": {"diff_ids": layers}}).to_string();
    let described = |digest: &Digest| json!({"digest": digest, "mediaType": "application/vnd.oci.image.layer.v1.tar"});
    let config_digest = Digest::sha256(config.as_bytes());
    let all_layers = Vec::from_iter(layers.iter().map(described));
    let mut manifest = json!({"schemaVersion": 2, "config": described(&config_digest), "layers": all_layers});
    change(&mut manifest);
    let manifest = manifest.to_string();
    Sample {
        digest: Digest::sha256(manifest.as_bytes()),
        config: config_digest,
        layers,
        files: contents
            .iter()
            .chain([&config, &manifest])
            .map(|text| blob(text.as_bytes()))
            .collect(),
    }
}

fn sample(seed: &str) -> Sample {
    sample_with(seed, |_| {})
}

fn named(name: &str) -> Value {
    json!({NAMES[0]: name})
}

fn layout(entries: &[(&Sample, Value)]) -> Tree {
    let listed = entries
        .iter()
        .map(|(sample, notes)| json!({"digest": sample.digest, "annotations": notes}));
    let index = json!({"schemaVersion": 2, "manifests": Vec::from_iter(listed)}).to_string();
    let lists = [
        (MARKER.to_owned(), b"{}".to_vec()),
        (INDEX.to_owned(), index.into_bytes()),
    ];
    entries
        .iter()
        .flat_map(|(sample, _)| sample.files.clone())
        .chain(lists)
        .collect()
}

fn docker_list(entries: &[(&Sample, &[&str])]) -> Tree {
    let entry = |(sample, tags): &(&Sample, &[&str])| json!({"Config": blob_path(&sample.config), "RepoTags": tags, "Layers": Vec::from_iter(sample.layers.iter().map(blob_path))});
    let list = (
        DOCKER_INDEX.to_owned(),
        json!(Vec::from_iter(entries.iter().map(entry)))
            .to_string()
            .into_bytes(),
    );
    entries
        .iter()
        .flat_map(|(sample, _)| sample.files.clone())
        .chain([list])
        .collect()
}

fn tar(files: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        builder.append_data(&mut header, path, &content[..]).unwrap();
    }
    builder.into_inner().unwrap()
}

/// 0 is no compression.
fn compressed(method: u8, bytes: &[u8]) -> Vec<u8> {
    let mut result = Vec::new();
    match method {
        0 => result.write_all(bytes),
        1 => flate2::write::GzEncoder::new(&mut result, flate2::Compression::fast()).write_all(bytes),
        2 => zstd::stream::copy_encode(bytes, &mut result, 1),
        3 => liblzma::write::XzEncoder::new(&mut result, 0).write_all(bytes),
        _ => bzip2::write::BzEncoder::new(&mut result, bzip2::Compression::fast()).write_all(bytes),
    }
    .unwrap();
    result
}

fn open(files: &[(String, Vec<u8>)]) -> Archive {
    Archive::read(&tar(files)[..]).unwrap()
}

fn refusal(bytes: &[u8]) -> String {
    Archive::read(bytes).err().unwrap().to_string()
}

/// Returns the name and the layers of each image, after reading and verifying all its blobs.
fn contents(archive: &Archive) -> Result<BTreeSet<(String, Vec<Digest>)>> {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let content = |listed: &Listed| {
        let name = listed.name.clone().unwrap_or_else(|| "unnamed".parse().unwrap());
        let image = runtime.block_on(archive.image(listed, &name, &[]))?;
        for digest in image.blobs.keys() {
            let read = async {
                archive
                    .blob(&name.repository, digest, 0)
                    .await?
                    .try_collect::<Vec<_>>()
                    .await
            };
            assert_eq!(Digest::sha256(&runtime.block_on(read)?.concat()), *digest);
        }
        let layers = image.manifests[0]
            .parse()
            .unwrap()
            .blobs()
            .skip(1)
            .map(|layer| layer.digest.clone())
            .collect();
        Ok((name.repository.name.to_string(), layers))
    };
    archive.listed().iter().map(content).collect()
}

fn expected(images: &[(&str, &Sample)]) -> BTreeSet<(String, Vec<Digest>)> {
    images
        .iter()
        .map(|(name, sample)| ((*name).to_owned(), sample.layers.clone()))
        .collect()
}

/// How several archives become one input.
#[derive(Clone, Copy, Debug)]
enum Joint {
    /// `cat a.tar b.tar`
    Concatenated,
    /// `tar -A`
    Appended,
    /// `tar -c a b`
    Folders,
    /// `tar -c a.tar b.tar`
    Nested,
    /// A directory of tars.
    Directory,
}

/// Whether an archive has an OCI index, Docker's list or both; its folder; its compression; and the order of its files.
type Shape = (u8, &'static str, u8, u64);

fn files_of(number: usize, image: &Sample, (lists, folder, _, order): Shape) -> Tree {
    let name = format!("a.test/app{number}:1");
    let both = [layout(&[(image, named(&name))]), docker_list(&[(image, &[&name])])];
    let chosen = both.into_iter().zip([1, 2]).filter(|(_, bit)| lists & bit != 0);
    let files = BTreeMap::from_iter(chosen.flat_map(|(files, _)| files));
    let mut files = Vec::from_iter(
        files
            .into_iter()
            .map(|(path, content)| (format!("{folder}{path}"), content)),
    );
    files.sort_by_key(|(path, _)| Digest::sha256(format!("{order}{path}").as_bytes()));
    files
}

fn joined(joint: Joint, parts: Vec<(Tree, u8)>) -> Tree {
    let whole = |bytes| vec![("all.tar".to_owned(), bytes)];
    let in_folder = |(number, (files, _)): (usize, (Tree, u8))| {
        files
            .into_iter()
            .map(move |(path, content)| (format!("{number}/{path}"), content))
    };
    let tars = parts
        .clone()
        .into_iter()
        .map(|(files, method)| compressed(method, &tar(&files)));
    match joint {
        Joint::Concatenated => whole(tars.flatten().collect()),
        Joint::Appended => whole(tar(&Vec::from_iter(parts.into_iter().flat_map(|(files, _)| files)))),
        Joint::Folders => whole(tar(&Vec::from_iter(parts.into_iter().enumerate().flat_map(in_folder)))),
        Joint::Nested => whole(tar(&joined(Joint::Directory, parts))),
        Joint::Directory => tars
            .enumerate()
            .map(|(number, bytes)| (format!("part-{number}"), bytes))
            .collect(),
    }
}

fn shapes() -> impl Strategy<Value = Vec<Shape>> {
    let folder = prop::sample::select(vec!["", "./", "images/", "srv/site/"]);
    prop::collection::vec((1..4u8, folder, 0..5u8, any::<u64>()), 1..4)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn any_wrapping_gives_all_images_or_a_refusal_and_never_fewer_images(
        shapes in shapes(),
        joint in prop::sample::select(vec![Joint::Concatenated, Joint::Appended, Joint::Folders, Joint::Nested, Joint::Directory]),
        outer in 0..5u8,
        cut in prop::option::weighted(0.3, 1..1000usize),
    ) {
        let images = Vec::from_iter((0..shapes.len()).map(|number| sample(&number.to_string())));
        let parts = shapes.iter().enumerate().map(|(at, shape)| (files_of(at, &images[at], *shape), shape.2));
        let mut files = joined(joint, parts.collect());
        let is_mixed = matches!(joint, Joint::Concatenated) && shapes.iter().any(|shape| shape.2 != shapes[0].2);
        let is_twice = matches!(joint, Joint::Concatenated) && shapes[0].2 != 0;
        if !matches!(joint, Joint::Directory) && !is_twice {
            files[0].1 = compressed(outer, &files[0].1);
        }
        if let Some(thousandths) = cut {
            // Nothing could tell a cut in the padding between two archives from the end of the input.
            let length = files[0].1.len() * thousandths / 1000;
            prop_assume!(!matches!(joint, Joint::Concatenated) && length >= 512);
            files[0].1.truncate(length);
        }
        let directory = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, bytes)| std::fs::write(directory.path().join(name), bytes).unwrap());

        let opened = Archive::open(directory.path());

        // If a cut hits the gap between two entries after a whole image, only the end mark is missing, and Docker loads that.
        let may_be_whole = |archive: &Archive| archive.warnings().iter().any(|text| text.ends_with("may be truncated"));
        let is_silent = |archive: &Archive| archive.damage().is_empty() && !may_be_whole(archive);
        let found = opened.and_then(|archive| if is_silent(&archive) { contents(&archive) } else { fail("it says so") });
        let all = BTreeSet::from_iter(images.iter().enumerate().map(|(at, image)| (format!("app{at}"), image.layers.clone())));
        match found {
            Ok(found) => prop_assert_eq!(found, all),
            Err(error) => prop_assert!(is_mixed || cut.is_some(), "{}", error),
        }
    }
}

#[test]
fn what_is_no_tar_is_refused_at_its_first_header() {
    assert_eq!(
        Archive::read(std::io::repeat(0)).err().unwrap().to_string(),
        "it is no tar file"
    );
    let dump = compressed(1, &b"SELECT 1;\n".repeat(100));
    let endless = (&dump[..]).chain(std::io::repeat(1));
    assert_eq!(Archive::read(endless).err().unwrap().to_string(), "it is no tar file");
}

#[test]
fn messages_name_what_was_found_and_what_was_not_read() {
    let file = |name: &str, content: &[u8]| (name.to_owned(), content.to_vec());
    let good = tar(&layout(&[(&sample("app"), named("a.test/app:1"))]));
    let bundle = [
        file("images/a.tar", &good),
        file("images/._a.tar", b"attributes"),
        file("README", b"text"),
        file("manifest.json", br#"{"release": 7}"#),
    ];
    let archive = open(&bundle);
    assert_eq!(archive.listed().len(), 1);
    assert_eq!(
        archive.warnings(),
        ["these files are not loaded, because kuik finds no images in them: README, manifest.json"]
    );
    for (input, expected) in [
        (tar(&[file("a.tar", &good), file("b.TAR", b"")]), "b.TAR: it is empty"),
        (
            [compressed(1, &good), compressed(2, &good)].concat(),
            "load them separately",
        ),
        (
            tar(&[file("a.tar", &good), file("b", b"PK\x03\x04")]),
            "b: it is a zip file",
        ),
        (
            tar(&[file("a.tar", &good), file("b/oci-layout", b"{}")]),
            "b: it is unfinished",
        ),
        (
            [&good[..], b"rubbish"].concat(),
            "the data that follows an archive: it is no tar file",
        ),
        (
            tar(&[file("chart/values.yaml", b"a"), file("notes", b"b")]),
            "manifest.json, but chart, notes: write it with kuik save or docker save",
        ),
        (tar(&[file("etc/passwd", b"a")]), "not docker export"),
    ] {
        assert!(refusal(&input).contains(expected), "{}", refusal(&input));
    }
    assert!(!refusal(&tar(&[file("notes", b"b")])).contains("export"));
}

#[test]
fn image_whose_index_was_overwritten_gets_a_warning() {
    let (first, second) = (sample("first"), sample("second"));
    for files in [
        layout(&[(&second, named("a.test/second:1"))]),
        docker_list(&[(&second, &["a.test/second:1"])]),
    ] {
        assert_eq!(open(&files).warnings(), [""; 0]);
        let both = open(&[&first.files[..], &files].concat());
        assert!(both.warnings()[0].starts_with(&format!("{} belongs to an image", blob_path(&first.config))));
    }
}

#[test]
fn input_without_images_among_several_is_refused() {
    let (file, empty) = (tempfile::NamedTempFile::new().unwrap(), tempfile::tempdir().unwrap());
    std::fs::write(&file, tar(&layout(&[(&sample("app"), named("a.test/app:1"))]))).unwrap();
    let others = [tar(&layout(&[])), tar(&[("etc/passwd".to_owned(), b"a".to_vec())])].map(|bytes| {
        let other = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&other, bytes).unwrap();
        other
    });
    for other in [empty.path(), others[0].path(), others[1].path()] {
        let error = Archive::open_all(&[file.path(), other]).err().unwrap().to_string();
        assert!(
            error.starts_with(&format!("{}: it lists no image", other.display())),
            "{error}"
        );
    }
    assert_eq!(
        Archive::open_all(&[file.path(), file.path()]).unwrap().listed().len(),
        1
    );
}

#[test]
fn stray_files_in_a_layout_are_named_and_stray_archives_are_read() {
    let (app, other) = (sample("app"), sample("other"));
    let strays = [
        ("notes.docx".to_owned(), b"PK\x03\x04".to_vec()),
        (
            format!("images/{}.tar", other.digest.encoded()),
            tar(&layout(&[(&other, named("a.test/other:1"))])),
        ),
    ];
    let archive = open(&[&layout(&[(&app, named("a.test/app:1"))])[..], &strays].concat());
    assert_eq!(archive.listed().len(), 2);
    assert!(archive.warnings()[0].ends_with("in them: notes.docx"));
}

#[test]
fn window_of_a_decoder_is_limited() {
    let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
    encoder.window_log(28).unwrap();
    encoder
        .write_all(&tar(&layout(&[(&sample("app"), named("a.test/app:1"))])))
        .unwrap();
    encoder.flush().unwrap();
    assert!(refusal(&encoder.finish().unwrap()).contains("zstd -dc --long=31 FILE | kuik load -"));
}

#[test]
fn dockers_list_completes_and_corrects_the_index() {
    let (app, other) = (sample("app"), sample("other"));
    let reversed = sample_with("app", |manifest| manifest["layers"].as_array_mut().unwrap().reverse());
    let both = |indexed: &[(&Sample, Value)], listed: &[(&Sample, &[&str])]| {
        open(&[layout(indexed), docker_list(listed)].concat())
    };

    let short = both(
        &[(&app, named("a.test/app:1"))],
        &[(&app, &["a.test/app:1", "a.test/alias:1"]), (&other, &[])],
    );
    assert_eq!(
        contents(&short).unwrap(),
        expected(&[("app", &app), ("alias", &app), ("library/unnamed", &other)])
    );
    assert_eq!(
        short.listed()[1].digest.as_ref().unwrap(),
        &app.digest,
        "the original manifest stays"
    );

    for indexed in [&[(&reversed, named("a.test/app:1"))][..], &[(&app, json!({}))], &[]] {
        let archive = both(indexed, &[(&app, &["a.test/app:1"])]);
        assert_eq!(archive.listed().len(), 1);
        assert_eq!(contents(&archive).unwrap(), expected(&[("app", &app)]));
    }
}

#[test]
fn attachments_of_other_programs_stay_with_their_image() {
    let (app, signature) = (sample("app"), sample("signature"));
    let referrer = |seed, of: &Sample| sample_with(seed, |manifest| manifest["subject"] = json!({"digest": of.digest}));
    let sbom = referrer("sbom", &app);
    let signed_sbom = referrer("signature of the sbom", &sbom);
    let tag = format!("sha256-{}.sig", app.digest.encoded());
    let hauler = |kind: &str| json!({"kind": format!("dev.hauler/{kind}"), NAMES[0]: "a.test/app:1"});
    let cosign = |kind: &str| json!({"kind": format!("dev.cosignproject.cosign/{kind}")});
    let (by_tag, by_digest) = (
        vec![tag.clone()],
        vec![sbom.digest.to_string(), signed_sbom.digest.to_string()],
    );
    for (entries, expected) in [
        (vec![(&signature, hauler("sigs")), (&app, hauler("image"))], &by_tag),
        (vec![(&app, cosign("image")), (&signature, cosign("sigs"))], &by_tag),
        (
            vec![
                (&app, named("a.test/app:1")),
                (&signature, named(&format!("a.test/app:{tag}"))),
            ],
            &by_tag,
        ),
        (
            vec![
                (&app, hauler("image")),
                (&sbom, hauler("referrers/1")),
                (&signed_sbom, hauler("referrers/2")),
            ],
            &by_digest,
        ),
        (
            vec![
                (&signed_sbom, json!({})),
                (&sbom, json!({})),
                (&app, json!({NAMES[1]: "1"})),
            ],
            &by_digest,
        ),
    ] {
        let archive = open(&layout(&entries));
        let [listed] = archive.listed() else {
            panic!("{:?}", archive.listed())
        };
        let image = archive
            .image(listed, &"b.test/app:1".parse().unwrap(), &[])
            .now_or_never()
            .unwrap()
            .unwrap();
        assert_eq!(image.digest(), &app.digest);
        let references = image
            .attachments
            .iter()
            .map(|attachment| attachment.name.manifest().to_string());
        assert_eq!(&Vec::from_iter(references), expected);
    }
    let alone = open(&layout(&[(&signature, hauler("sigs"))]));
    assert!(alone.listed()[0].digest.is_err());
}

#[test]
fn archive_that_is_cut_before_its_list_is_damage() {
    let (first, second) = (sample("first"), sample("second"));
    let cut = tar(&second.files);
    let input = [
        &tar(&docker_list(&[(&first, &["a.test/first:1"])]))[..],
        &cut[..cut.len() - 1024],
    ]
    .concat();
    assert!(Archive::read(&input[..]).unwrap().damage()[0].contains("truncated"));
}

#[test]
fn layers_of_another_archive_do_not_make_a_platform_look_damaged() {
    let (amd64, arm64) = (sample("amd64"), sample("arm64"));
    let same_base = sample_with("other", |manifest| {
        manifest["layers"][0]["digest"] = json!(arm64.layers[0])
    });
    let children =
        [&amd64, &arm64].map(|child| json!({"digest": child.digest, "mediaType": oci::MediaType::OCI_MANIFEST}));
    let index = json!({"schemaVersion": 2, "manifests": children}).to_string();
    let multi = Sample {
        digest: Digest::sha256(index.as_bytes()),
        files: [&amd64.files[..], &arm64.files[3..], &[blob(index.as_bytes())]].concat(),
        ..amd64
    };
    let other = [&layout(&[(&same_base, named("a.test/other:1"))])[..], &arm64.files[..1]].concat();
    let input = [tar(&layout(&[(&multi, named("a.test/multi:1"))])), tar(&other)].concat();
    assert_eq!(contents(&Archive::read(&input[..]).unwrap()).unwrap().len(), 2);
}
