//! Reads the names in the modules, types and traits of some crates, and follows their re-exports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result};
use syn::{Attribute, Ident, ImplItem, Item, TraitItem, Type, UseTree, Visibility};

/// Public items, each as the path of its parent and its name.
pub(super) type Items = BTreeSet<(String, String)>;

/// The longest chain of re-exports. It ends cycles such as `use anyhow::anyhow`.
const DEPTH_MAX: usize = 12;
const GLOB: &str = "*";

/// A scope is a module, a type or a trait, under the path of its definition.
#[derive(Default)]
pub(super) struct Index {
    scopes: BTreeMap<String, Vec<Entry>>,
    /// `pub use` cannot export these scopes. If it names one, it means a function of the same name.
    private: BTreeSet<String>,
    /// The public members of each `impl`, with its module and the path of its type there.
    members: Vec<(String, String, Ident)>,
}

struct Entry {
    name: String,
    is_public: bool,
    /// The path that the name stands for, as written in its module. `None` for functions, constants and members.
    target: Option<String>,
}

impl Index {
    /// Adds a module's file. `directory` has the files of its submodules.
    pub(super) fn add_file(&mut self, module: &str, file: &Path, directory: &Path) -> Result<()> {
        let text = std::fs::read_to_string(file).with_context(|| format!("read {}", file.display()))?;
        let parsed = syn::parse_file(&text).with_context(|| format!("parse {}", file.display()))?;
        parsed
            .items
            .iter()
            .try_for_each(|item| self.add_item(module, item, directory))
    }

    /// Returns everything that another crate can name.
    pub(super) fn public_items(mut self) -> Items {
        for (module, owner, name) in std::mem::take(&mut self.members) {
            if let Some(scope) = self.resolve(&module, &owner, DEPTH_MAX) {
                self.add(&scope, &name, true, None);
            }
        }
        let mut items = Items::new();
        for root in self.scopes.keys().filter(|scope| !scope.contains("::")) {
            self.list(root, root, DEPTH_MAX, &mut items);
        }
        items
    }

    fn add_item(&mut self, module: &str, item: &Item, directory: &Path) -> Result<()> {
        match item {
            Item::Mod(item) if !is_for_tests(&item.attrs) => {
                let inner = self.add_scope(module, &item.ident, is_public(&item.vis, &item.attrs), []);
                let directory = directory.join(item.ident.to_string());
                match &item.content {
                    Some((_, items)) => items
                        .iter()
                        .try_for_each(|item| self.add_item(&inner, item, &directory))?,
                    None => self.add_file(&inner, &directory.with_extension("rs"), &directory)?,
                }
            }
            Item::Struct(item) => {
                let fields = item.fields.iter().filter(|field| is_public(&field.vis, &field.attrs));
                let names = fields.filter_map(|field| field.ident.as_ref());
                self.add_scope(module, &item.ident, is_public(&item.vis, &item.attrs), names);
            }
            Item::Enum(item) => {
                let names = item.variants.iter().map(|variant| &variant.ident);
                self.add_scope(module, &item.ident, is_public(&item.vis, &item.attrs), names);
            }
            Item::Trait(item) => {
                let names = item.items.iter().filter_map(trait_member);
                self.add_scope(module, &item.ident, is_public(&item.vis, &item.attrs), names);
            }
            Item::Impl(item) if !is_for_tests(&item.attrs) => {
                let Some(owner) = path_of(&item.self_ty) else {
                    return Ok(());
                };
                let names = item.items.iter().filter_map(public_member);
                self.members
                    .extend(names.map(|name| (module.to_owned(), owner.clone(), name.clone())));
            }
            Item::Use(item) => {
                let prefix = if item.leading_colon.is_some() { "::" } else { "" };
                self.add_use(module, prefix, &item.tree, is_public(&item.vis, &item.attrs));
            }
            Item::Type(item) => self.add(
                module,
                &item.ident,
                is_public(&item.vis, &item.attrs),
                path_of(&item.ty),
            ),
            Item::Fn(item) => self.add(module, &item.sig.ident, is_public(&item.vis, &item.attrs), None),
            Item::Const(item) => self.add(module, &item.ident, is_public(&item.vis, &item.attrs), None),
            Item::Static(item) => self.add(module, &item.ident, is_public(&item.vis, &item.attrs), None),
            _ => {}
        }
        Ok(())
    }

    /// `prefix` is empty, or ends with `::`.
    fn add_use(&mut self, module: &str, prefix: &str, tree: &UseTree, is_public: bool) {
        let mut add = |name: &dyn ToString, last: &dyn ToString| {
            self.add(module, name, is_public, Some(prefix.to_owned() + &last.to_string()))
        };
        match tree {
            UseTree::Name(name) if name.ident == "self" => {
                add(&prefix.rsplit("::").nth(1).unwrap_or_default(), &"self")
            }
            UseTree::Name(name) => add(&name.ident, &name.ident),
            UseTree::Rename(name) => add(&name.rename, &name.ident),
            UseTree::Glob(_) => add(&GLOB, &"self"),
            UseTree::Path(path) => self.add_use(module, &format!("{prefix}{}::", path.ident), &path.tree, is_public),
            UseTree::Group(group) => group
                .items
                .iter()
                .for_each(|tree| self.add_use(module, prefix, tree, is_public)),
        }
    }

    fn add_scope<'a>(
        &mut self,
        module: &str,
        name: &Ident,
        is_public: bool,
        members: impl IntoIterator<Item = &'a Ident>,
    ) -> String {
        self.add(module, name, is_public, Some(name.to_string()));
        let scope = format!("{module}::{name}");
        self.scopes.entry(scope.clone()).or_default();
        if !is_public {
            self.private.insert(scope.clone());
        }
        for member in members {
            self.add(&scope, member, true, None);
        }
        scope
    }

    fn add(&mut self, scope: &str, name: &dyn ToString, is_public: bool, target: Option<String>) {
        let name = name.to_string();
        self.scopes.entry(scope.to_owned()).or_default().push(Entry {
            name,
            is_public,
            target,
        });
    }

    /// Adds the public items of `scope`, which users reach as `path`.
    fn list(&self, path: &str, scope: &str, depth: usize, items: &mut Items) {
        for entry in self.scopes[scope].iter().filter(|entry| entry.is_public) {
            let path = if entry.name == GLOB {
                path.to_owned()
            } else {
                items.insert((path.to_owned(), entry.name.clone()));
                format!("{path}::{}", entry.name)
            };
            if let Some(inner) = self.follow(scope, entry, depth)
                && (entry.name == GLOB || !self.private.contains(&inner))
            {
                self.list(&path, &inner, depth - 1, items);
            }
        }
    }

    fn follow(&self, module: &str, entry: &Entry, depth: usize) -> Option<String> {
        self.resolve(module, entry.target.as_ref()?, depth.checked_sub(1)?)
    }

    /// Returns the scope that `path` names in `module`; `None` if it is no scope of these crates.
    fn resolve(&self, module: &str, path: &str, depth: usize) -> Option<String> {
        path.split("::")
            .enumerate()
            .try_fold(module.to_owned(), |scope, (position, name)| match name {
                "" => Some(String::new()),
                // The path began with `::`.
                _ if scope.is_empty() => self.existing(name.to_owned()),
                "self" => Some(scope),
                "super" => Some(scope.rsplit_once("::")?.0.to_owned()),
                "crate" => scope.split("::").next().map(str::to_owned),
                _ if position == 0 => self
                    .look_up(&scope, name, depth)
                    .or_else(|| self.existing(name.to_owned())),
                _ => self.look_up(&scope, name, depth).or_else(|| {
                    self.imports(&scope, GLOB, depth)
                        .find_map(|glob| self.look_up(&glob, name, depth - 1))
                }),
            })
    }

    fn look_up(&self, scope: &str, name: &str, depth: usize) -> Option<String> {
        self.existing(format!("{scope}::{name}"))
            .or_else(|| self.imports(scope, name, depth).next())
    }

    fn imports(&self, scope: &str, name: &str, depth: usize) -> impl Iterator<Item = String> {
        let entries = self.scopes[scope].iter().filter(move |entry| entry.name == name);
        entries.filter_map(move |entry| self.follow(scope, entry, depth))
    }

    fn existing(&self, scope: String) -> Option<String> {
        self.scopes.contains_key(&scope).then_some(scope)
    }
}

fn trait_member(item: &TraitItem) -> Option<&Ident> {
    match item {
        TraitItem::Fn(item) => Some(&item.sig.ident),
        TraitItem::Const(item) => Some(&item.ident),
        TraitItem::Type(item) => Some(&item.ident),
        _ => None,
    }
}

fn public_member(item: &ImplItem) -> Option<&Ident> {
    match item {
        ImplItem::Fn(item) if is_public(&item.vis, &item.attrs) => Some(&item.sig.ident),
        ImplItem::Const(item) if is_public(&item.vis, &item.attrs) => Some(&item.ident),
        _ => None,
    }
}

fn path_of(written: &Type) -> Option<String> {
    let Type::Path(written) = written else { return None };
    let segments = written.path.segments.iter().map(|segment| segment.ident.to_string());
    Some(segments.collect::<Vec<_>>().join("::"))
}

fn is_public(visibility: &Visibility, attributes: &[Attribute]) -> bool {
    matches!(visibility, Visibility::Public(_)) && !is_for_tests(attributes)
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg") && attribute.parse_args().is_ok_and(|condition: Ident| condition == "test")
    })
}
