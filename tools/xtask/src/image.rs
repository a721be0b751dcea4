//! `cargo xtask image`: builds container images from built programs, without a Docker engine.
//!
//! Writes one OCI image layout. Each platform gets one image with two layers: Debian's libraries, and kuik's programs.
//! The same programs and packages always give the same digest, and the image has all libraries that the programs need.
//! Push the layout with skopeo.

mod arguments;
mod blobs;
mod certificates;
mod elf;
mod layer;
mod layout;
mod libraries;
mod packages;
mod platform;
mod programs;
mod tree;

#[cfg(test)]
mod tests;

use anyhow::{Context, Result};

use arguments::{Arguments, Input};
use blobs::Blobs;
use layout::{Described, Image};

/// Runs the command.
///
/// # Errors
/// For a wrong argument, a program that is not built, a package that cannot be downloaded, or a full disk.
pub(crate) fn run(words: &[&str]) -> Result<()> {
    let arguments = Arguments::parse(words)?;
    let mut blobs = Blobs::create(&arguments.output)?;
    let mut images = Vec::new();
    for input in &arguments.inputs {
        let image = build(&mut blobs, input, &arguments);
        images.push(image.with_context(|| format!("build the image for {}", input.architecture))?);
    }
    let digest = layout::write_index(&mut blobs, &images, &arguments.tag)?;
    println!("{digest}");
    Ok(())
}

/// Writes the blobs of one platform's image and returns the descriptor of its manifest.
fn build(blobs: &mut Blobs, input: &Input, arguments: &Arguments) -> Result<Described> {
    let packages = packages::fetch(input.architecture)?;
    let programs = programs::collect(input)?;
    let libraries = libraries::collect(&packages, &programs.paths(), input.architecture)?;
    let compression = arguments.compression;
    let layers = [
        layer::write(blobs, "libraries", &libraries, compression)?,
        layer::write(blobs, "programs", programs.tree(), compression)?,
    ];
    for layer in &layers {
        eprintln!("    {} {}", input.architecture, layer.summary());
    }
    let total: u64 = layers.iter().map(|layer| layer.size_bytes).sum();
    eprintln!(
        "    {} image: {} to pull, from {}",
        input.architecture,
        layer::megabytes(total),
        packages.versions().join(", ")
    );
    let image = Image {
        architecture: input.architecture,
        layers: &layers,
        labels: &arguments.labels,
    };
    layout::write_image(blobs, &image)
}
