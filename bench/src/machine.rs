//! Describes the machine, since even the ratios between servers depend on its CPU.

use std::fmt;

use serde::Serialize;

/// The extensions that matter for checksums, hashes and ciphers, as Linux names them on x86-64 and arm64.
const FEATURES: [&str; 14] = [
    "sse4_2",
    "pclmulqdq",
    "avx2",
    "avx512f",
    "vpclmulqdq",
    "aes",
    "vaes",
    "sha_ni",
    "fsrm",
    "asimd",
    "crc32",
    "pmull",
    "sha2",
    "sve",
];

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Machine {
    model: String,
    cores: usize,
    features: Vec<&'static str>,
}

impl Machine {
    pub(crate) fn this() -> Self {
        let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        Self::parse(&cpuinfo, std::thread::available_parallelism().map_or(1, usize::from))
    }

    fn parse(cpuinfo: &str, cores: usize) -> Self {
        let field = |name: &str| {
            let mut fields = cpuinfo.lines().filter_map(|line| line.split_once(':'));
            fields
                .find(|(key, _)| key.trim() == name)
                .map(|(_, value)| value.trim())
        };
        let named = |names: &[&str]| {
            let known = names.iter().filter_map(|name| Some(format!("{name} {}", field(name)?)));
            known.collect::<Vec<_>>().join(", ")
        };
        // Virtual machines shorten the name, and arm64 has none.
        let numbers = named(&["cpu family", "model", "CPU implementer", "CPU part"]);
        let flags = field("flags").or_else(|| field("Features")).unwrap_or_default();
        let has = |feature: &&str| flags.split(' ').any(|flag| flag == *feature);
        Self {
            model: format!("{} ({numbers})", field("model name").unwrap_or(std::env::consts::ARCH)),
            cores,
            features: FEATURES.into_iter().filter(has).collect(),
        }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} cores of {}: {}", self.cores, self.model, self.features.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_and_features_are_read_on_both_architectures() {
        let x86 = "cpu family\t: 25\nmodel\t\t: 1\nmodel name\t: AMD EPYC\nflags\t\t: fpu vaes avx2\n";
        let described = Machine::parse(x86, 2).to_string();
        assert_eq!(described, "2 cores of AMD EPYC (cpu family 25, model 1): avx2 vaes");
        let arm = "Features\t: fp asimd aes crc32\nCPU implementer\t: 0x41\nCPU part\t: 0xd40\n";
        let described = Machine::parse(arm, 4).to_string();
        assert!(
            described.ends_with("(CPU implementer 0x41, CPU part 0xd40): aes asimd crc32"),
            "{described}"
        );
    }
}
