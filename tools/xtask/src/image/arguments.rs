//! The command line of `cargo xtask image`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use flate2::Compression;

use super::platform::Architecture;

/// The directory of the programs that `make build` has built.
const BUILT: &str = "bin";

/// The parsed arguments.
#[derive(Debug)]
pub(crate) struct Arguments {
    /// The directory of the layout, which is replaced.
    pub(crate) output: PathBuf,
    /// The image's name in the layout.
    pub(crate) tag: String,
    /// The programs; each entry becomes one image.
    pub(crate) inputs: Vec<Input>,
    /// Additional labels, such as `org.opencontainers.image.revision`.
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) compression: Compression,
}

/// The programs of one architecture.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Input {
    pub(crate) architecture: Architecture,
    /// The directory of the programs.
    pub(crate) programs: PathBuf,
}

impl Arguments {
    /// Parses `--output DIR --tag REF [--programs [ARCH=]DIR]... [--compression best|fast] [--label KEY=VALUE]...`.
    ///
    /// The default of `ARCH` is this machine's architecture, and the default of `--programs` is [`BUILT`].
    ///
    /// # Errors
    /// Names the argument that is missing, unknown or without a value.
    pub(crate) fn parse(words: &[&str]) -> Result<Self> {
        let (mut output, mut tag, mut labels) = (None, None, BTreeMap::new());
        let mut compression = Compression::best();
        let mut inputs: Vec<Input> = Vec::new();
        for pair in words.chunks(2) {
            let [name, value] = pair else {
                bail!("{} needs a value", pair.join(" "));
            };
            match *name {
                "--output" => output = Some(PathBuf::from(value)),
                "--tag" => tag = Some((*value).to_owned()),
                "--label" => labels.extend([label(value)?]),
                "--compression" => compression = self::compression(value)?,
                "--programs" => inputs.push(Input::parse(value)?),
                other => bail!("unknown argument {other}"),
            }
        }
        if inputs.is_empty() {
            inputs.push(Input {
                architecture: Architecture::native()?,
                programs: BUILT.into(),
            });
        }
        refuse_duplicates(&inputs)?;
        Ok(Self {
            output: output.context("--output is missing: the directory to write")?,
            tag: tag.context("--tag is missing: the image's name, such as ghcr.io/enix/kube-image-keeper:1.0")?,
            inputs,
            labels,
            compression,
        })
    }
}

impl Input {
    fn parse(value: &str) -> Result<Self> {
        let (architecture, directory) = match value.split_once('=') {
            Some((architecture, directory)) => (architecture.parse()?, directory),
            None => (Architecture::native()?, value),
        };
        Ok(Self {
            architecture,
            programs: directory.into(),
        })
    }
}

fn compression(value: &str) -> Result<Compression> {
    match value {
        "best" => Ok(Compression::best()),
        "fast" => Ok(Compression::fast()),
        _ => bail!("--compression {value}: must be best or fast"),
    }
}

fn label(value: &str) -> Result<(String, String)> {
    let (key, value) = value
        .split_once('=')
        .with_context(|| format!("--label {value}: must be KEY=VALUE"))?;
    Ok((key.to_owned(), value.to_owned()))
}

fn refuse_duplicates(inputs: &[Input]) -> Result<()> {
    for (n, input) in inputs.iter().enumerate() {
        let architecture = input.architecture;
        if inputs[..n].iter().any(|earlier| earlier.architecture == architecture) {
            bail!("--programs has {architecture} twice");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOTH: [&str; 4] = ["--output", "out", "--tag", "kuik:1"];

    #[test]
    fn several_programs_make_several_images() {
        let words = [&BOTH[..], &["--programs", "amd64=a", "--programs", "arm64=b"]].concat();
        let inputs = Arguments::parse(&words).unwrap().inputs;
        let architectures: Vec<_> = inputs.iter().map(|input| input.architecture).collect();
        assert_eq!(architectures, [Architecture::Amd64, Architecture::Arm64]);
    }

    #[test]
    fn programs_have_this_machines_architecture_by_default() {
        for (words, expected) in [(&[][..], "bin"), (&["--programs", "elsewhere"], "elsewhere")] {
            let inputs = Arguments::parse(&[&BOTH[..], words].concat()).unwrap().inputs;
            let (architecture, programs) = (Architecture::native().unwrap(), expected.into());
            assert_eq!(inputs, [Input { architecture, programs }]);
        }
    }

    #[test]
    fn errors_name_the_wrong_argument() {
        let table: [(&[&str], &str); 7] = [
            (&["--tag", "a"], "--output"),
            (&["--output", "a"], "--tag"),
            (&["--output"], "value"),
            (&["--out", "a"], "--out"),
            (&["--compression", "none"], "best or fast"),
            (&["--programs", "sparc=a"], "sparc"),
            (&["--programs", "amd64=a", "--programs", "amd64=b"], "twice"),
        ];
        for (words, named) in table {
            let error = format!("{:#}", Arguments::parse(words).unwrap_err());
            assert!(error.contains(named), "{words:?}: {error}");
        }
    }
}
