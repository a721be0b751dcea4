//! Reads the files of a crate into the index, with the items that macros and the build generate.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use proc_macro2::TokenTree;
use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::{Expr, Item, ItemMacro, ItemStruct, LitStr, Token};

use super::index::{Index, attributes_of, is_for_tests};

/// Adds the crate whose root is the file `library`. `generated` has the code for the `.proto` files.
///
/// # Errors
/// If a file cannot be read or parsed.
pub(super) fn add_crate(index: &mut Index, name: &str, library: &Path, generated: &Path) -> Result<()> {
    let mut reader = Reader {
        index,
        generated,
        macros: BTreeMap::new(),
    };
    reader.index.add_crate(name);
    reader.add_file(name, library, &library.with_file_name(""))
}

struct Reader<'a> {
    index: &'a mut Index,
    generated: &'a Path,
    /// The definitions by `macro_rules!` so far.
    macros: BTreeMap<String, ItemMacro>,
}

impl Reader<'_> {
    /// `directory` has the files of the submodules of `module`.
    fn add_file(&mut self, module: &str, file: &Path, directory: &Path) -> Result<()> {
        let text = std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
        let parsed = syn::parse_file(&text).with_context(|| format!("parse {}", file.display()))?;
        self.add_items(module, parsed.items, directory)
    }

    fn add_items(&mut self, module: &str, items: Vec<Item>, directory: &Path) -> Result<()> {
        for mut item in items.into_iter().filter(|item| !is_for_tests(attributes_of(item))) {
            match &mut item {
                Item::Mod(inner) => {
                    let path = format!("{module}::{}", inner.ident);
                    let directory = directory.join(inner.ident.to_string());
                    match inner.content.take() {
                        Some((_, items)) => self.add_items(&path, items, &directory)?,
                        None => self.add_file(&path, &directory.with_extension("rs"), &directory)?,
                    }
                }
                Item::Macro(call) => self.add_macro(module, call, directory)?,
                Item::Struct(spec) => {
                    if let Some(resource) = custom_resource(spec)? {
                        self.index.add(module, resource);
                    }
                }
                _ => {}
            }
            self.index.add(module, item);
        }
        Ok(())
    }

    /// Remembers the definition of a macro, or adds the items that a call generates.
    fn add_macro(&mut self, module: &str, call: &ItemMacro, directory: &Path) -> Result<()> {
        let name = call.mac.path.segments.last().map(|last| last.ident.to_string());
        let name = name.unwrap_or_default();
        if let Some(defined) = &call.ident {
            self.macros.insert(defined.to_string(), call.clone());
        } else if name == "include_proto" {
            let package: LitStr = call.mac.parse_body()?;
            self.add_file(module, &self.generated.join(package.value() + ".rs"), directory)?;
        } else if let Some(definition) = self.macros.get(&name) {
            let items = expand(definition, call).with_context(|| format!("expand {name}! in {module}"))?;
            self.add_items(module, items, directory)?;
        }
        Ok(())
    }
}

/// Expands a macro of the form `($first:ident, $second:literal) => { .. }`.
fn expand(definition: &ItemMacro, call: &ItemMacro) -> Result<Vec<Item>> {
    let groups = definition
        .mac
        .tokens
        .clone()
        .into_iter()
        .filter_map(|token| match token {
            TokenTree::Group(group) => Some(group.stream().to_string()),
            _ => None,
        });
    let rule = <[String; 2]>::try_from(Vec::from_iter(groups)).ok();
    let [pattern, mut body] = rule.context("a macro that generates items must have one rule")?;
    let parameters: Vec<&str> = pattern.split(',').filter_map(|part| part.split(':').next()).collect();
    let arguments = call
        .mac
        .parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated)?;
    ensure!(
        parameters.len() == arguments.len(),
        "a macro that generates items must have a fixed number of parameters"
    );
    for (parameter, argument) in parameters.into_iter().zip(arguments) {
        body = body.replace(parameter.trim(), &argument.to_token_stream().to_string());
    }
    Ok(syn::parse_file(&body)?.items)
}

/// Returns the struct that `#[derive(CustomResource)]` generates for a spec, or `None` for any other struct.
fn custom_resource(spec: &ItemStruct) -> Result<Option<Item>> {
    let Some(options) = spec.attrs.iter().find(|attribute| attribute.path().is_ident("kube")) else {
        return Ok(None);
    };
    let options = options.meta.require_list()?.tokens.to_string();
    let values = |key: &str| -> Vec<&str> {
        let assignments = options.split(',').filter_map(|option| option.split_once('='));
        let matching = assignments.filter(|(name, _)| name.trim() == key);
        matching.map(|(_, value)| value.trim().trim_matches('"')).collect()
    };
    let status = values("status")
        .pop()
        .map(|status| format!("pub status: Option<{status}>"));
    let text = format!(
        "#[derive({})] {} struct {} {{ pub metadata: kube::core::ObjectMeta, pub spec: {}, {} }}",
        values("derive").join(","),
        spec.vis.to_token_stream(),
        values("kind").concat(),
        spec.ident,
        status.unwrap_or_default(),
    );
    let resource = syn::parse_str(&text).with_context(|| format!("read #[kube] of {}", spec.ident))?;
    Ok(Some(resource))
}
