//! The items of some crates, and what a path means in one of their modules.

use std::collections::{BTreeMap, BTreeSet};

use syn::{Attribute, Ident, Item, ItemImpl, Type, UseTree, Visibility};

/// The longest chain of imports and aliases. It ends cycles.
const DEPTH_MAX: usize = 12;
const GLOB: &str = "*";

/// A module and a function can have the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Namespace {
    Type,
    Value,
}

/// Where an item is defined.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id {
    /// Empty for the root of a crate.
    pub(super) module: String,
    pub(super) name: String,
    namespace: Namespace,
}

/// What a path means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Local(Id),
    /// The whole path of an item of another crate, or a name that needs no import, such as `u8` or `T`.
    Foreign(String),
}

#[derive(Default)]
pub(super) struct Index {
    crates: BTreeSet<String>,
    items: BTreeMap<Id, Item>,
    /// The imports of each module.
    imports: BTreeMap<String, Vec<Import>>,
    /// Each `impl`, with its module.
    pub(super) impls: Vec<(String, ItemImpl)>,
}

struct Import {
    name: String,
    is_public: bool,
    /// As it is written. The first segment is empty after a leading `::`.
    path: Vec<String>,
}

impl Id {
    fn new(module: &str, name: &str, namespace: Namespace) -> Self {
        Self {
            module: module.to_owned(),
            name: name.to_owned(),
            namespace,
        }
    }

    fn of_module(path: &str) -> Self {
        let (parent, name) = path.rsplit_once("::").unwrap_or(("", path));
        Self::new(parent, name, Namespace::Type)
    }

    fn path(&self) -> String {
        format!("{}::{}", self.module, self.name)
            .trim_start_matches(':')
            .to_owned()
    }
}

impl Index {
    pub(super) fn add_crate(&mut self, name: &str) {
        self.crates.insert(name.to_owned());
    }

    /// Adds an item, but not the items inside it.
    pub(super) fn add(&mut self, module: &str, item: Item) {
        match item {
            Item::Impl(block) => self.impls.push((module.to_owned(), block)),
            Item::Use(import) => {
                let prefix = Vec::from_iter(import.leading_colon.map(|_| String::new()));
                self.add_use(module, prefix, &import.tree, is_pub(&import.vis));
            }
            item => {
                let Some((name, namespace, _)) = declaration(&item) else {
                    return;
                };
                // An exported macro is in the root of its crate, wherever it is defined.
                let root = module.split("::").next().unwrap_or_default();
                let module = if matches!(item, Item::Macro(_)) { root } else { module };
                self.items.insert(Id::new(module, &name, namespace), item);
            }
        }
    }

    /// Returns the definition of an item; `None` for the root of a crate.
    pub(super) fn item(&self, id: &Id) -> Option<&Item> {
        self.items.get(id)
    }

    /// Whether the item is declared `pub`. The module around it may still be private.
    pub(super) fn is_public(&self, id: &Id) -> bool {
        let declared = self.item(id).and_then(declaration);
        declared.is_none_or(|(_, _, is_public)| is_public)
    }

    pub(super) fn is_module(&self, id: &Id) -> bool {
        matches!(self.item(id), None | Some(Item::Mod(_)))
    }

    /// Returns each path by which another crate can name an item, with its meaning. The meaning is `None` if a macro of a
    /// dependency generates the item.
    pub(super) fn exports(&self) -> Vec<(String, Option<Target>)> {
        let mut exports = Vec::new();
        for name in &self.crates {
            self.list(name, name, DEPTH_MAX, &mut exports);
        }
        exports
    }

    /// Returns what a path in a type or a bound means in `module`.
    pub(super) fn resolve_type(&self, module: &str, path: &syn::Path) -> Option<Target> {
        self.resolve(module, &segments(path), Namespace::Type, DEPTH_MAX)
    }

    fn add_use(&mut self, module: &str, mut path: Vec<String>, tree: &UseTree, is_public: bool) {
        let (last, rename) = match tree {
            UseTree::Path(inner) => {
                path.push(inner.ident.to_string());
                return self.add_use(module, path, &inner.tree, is_public);
            }
            UseTree::Group(group) => {
                let add = |tree| self.add_use(module, path.clone(), tree, is_public);
                return group.items.iter().for_each(add);
            }
            UseTree::Name(leaf) => (Some(&leaf.ident), None),
            UseTree::Rename(leaf) => (Some(&leaf.ident), Some(leaf.rename.to_string())),
            UseTree::Glob(_) => (None, Some(GLOB.to_owned())),
        };
        path.extend(last.filter(|last| *last != "self").map(Ident::to_string));
        let name = rename.or_else(|| path.last().cloned()).unwrap_or_default();
        let imports = self.imports.entry(module.to_owned()).or_default();
        imports.push(Import { name, is_public, path });
    }

    /// Adds the exports of `module`, which callers reach as `path`.
    fn list(&self, path: &str, module: &str, depth: usize, exports: &mut Vec<(String, Option<Target>)>) {
        let Some(depth) = depth.checked_sub(1) else { return };
        let own = self.items.range(Id::new(module, "", Namespace::Type)..);
        let own = own.map(|(id, _)| id).take_while(|id| id.module == module);
        let mut named: Vec<(&str, Option<Target>)> = own
            .filter(|id| self.is_public(id))
            .map(|id| (id.name.as_str(), self.unalias(id.clone(), DEPTH_MAX)))
            .collect();
        for import in self.imports_of(module).filter(|import| import.is_public) {
            let targets = [Namespace::Type, Namespace::Value]
                .map(|namespace| self.resolve(module, &import.path, namespace, DEPTH_MAX));
            // `pub use start::start` exports the function, but not a private module of the same name.
            let is_exported = |target: &Target| !matches!(target, Target::Local(id) if !self.is_public(id));
            match targets {
                [Some(Target::Local(id)), _] if import.name == GLOB => self.list(path, &id.path(), depth, exports),
                [None, None] => named.push((&import.name, None)),
                targets => {
                    let exported = targets.into_iter().flatten().filter(is_exported);
                    named.extend(exported.map(|target| (import.name.as_str(), Some(target))));
                }
            }
        }
        for (name, target) in named {
            let path = format!("{path}::{name}");
            if let Some(Target::Local(id)) = &target
                && self.is_module(id)
            {
                self.list(&path, &id.path(), depth, exports);
            }
            exports.push((path, target));
        }
    }

    /// Returns `None` if the path leads into these crates, but to no item in this namespace.
    fn resolve(&self, module: &str, path: &[String], namespace: Namespace, depth: usize) -> Option<Target> {
        let (name, prefix) = path.split_last()?;
        let in_module = |path: &str| Some(Target::Local(Id::of_module(path)));
        let scope = match prefix {
            [] => Target::Local(Id::of_module(module)),
            [root] if root.is_empty() => return Some(self.crate_or_foreign(name)),
            _ => self.resolve(module, prefix, Namespace::Type, depth)?,
        };
        let scope = match scope {
            Target::Local(id) => id.path(),
            Target::Foreign(path) => return Some(Target::Foreign(format!("{path}::{name}"))),
        };
        match name.as_str() {
            "self" => in_module(&scope),
            "super" => in_module(scope.rsplit_once("::")?.0),
            "crate" => in_module(scope.split("::").next()?),
            _ => self
                .look_up(&scope, name, namespace, depth)
                .or_else(|| prefix.is_empty().then(|| self.crate_or_foreign(name))),
        }
    }

    fn look_up(&self, module: &str, name: &str, namespace: Namespace, depth: usize) -> Option<Target> {
        let depth = depth.checked_sub(1)?;
        let id = Id::new(module, name, namespace);
        if self.items.contains_key(&id) {
            return self.unalias(id, depth);
        }
        // In `use anyhow::anyhow`, the first name is the crate and not the import itself.
        let is_circular = |import: &Import| namespace == Namespace::Type && import.path[0] == name;
        let mut named = self
            .imports_of(module)
            .filter(|import| import.name == name && !is_circular(import));
        let mut globs = self.imports_of(module).filter(|import| import.name == GLOB);
        let in_glob = |glob: &Import| match self.resolve(module, &glob.path, Namespace::Type, depth / 2)? {
            Target::Local(inner) => self.look_up(&inner.path(), name, namespace, depth),
            Target::Foreign(_) => None,
        };
        named
            .find_map(|import| self.resolve(module, &import.path, namespace, depth))
            .or_else(|| globs.find_map(in_glob))
    }

    /// Follows `type Old = New`, which is the same as an import. An alias with type arguments is an item of its own. So is
    /// a public alias of an enum or a tuple struct, with which a caller can neither write `use Old::A` nor `Old(1)`.
    fn unalias(&self, id: Id, depth: usize) -> Option<Target> {
        if let Some(Item::Type(alias)) = self.item(&id)
            && let Type::Path(target) = &*alias.ty
            && target.qself.is_none()
            && target.path.segments.iter().all(|segment| segment.arguments.is_none())
        {
            let target = self.resolve(&id.module, &segments(&target.path), Namespace::Type, depth)?;
            if !is_pub(&alias.vis) || !self.has_constructors(&target) {
                return Some(target);
            }
        }
        Some(Target::Local(id))
    }

    fn has_constructors(&self, target: &Target) -> bool {
        let Target::Local(id) = target else { return false };
        match self.item(id) {
            Some(Item::Struct(item)) => !matches!(item.fields, syn::Fields::Named(_)),
            other => matches!(other, Some(Item::Enum(_))),
        }
    }

    fn crate_or_foreign(&self, name: &str) -> Target {
        if self.crates.contains(name) {
            Target::Local(Id::of_module(name))
        } else {
            Target::Foreign(name.to_owned())
        }
    }

    fn imports_of(&self, module: &str) -> impl Iterator<Item = &Import> {
        self.imports.get(module).into_iter().flatten()
    }
}

fn segments(path: &syn::Path) -> Vec<String> {
    let names = path.segments.iter().map(|segment| segment.ident.to_string());
    path.leading_colon
        .map(|_| String::new())
        .into_iter()
        .chain(names)
        .collect()
}

/// Returns the name of an item, its namespace, and whether it is declared public.
fn declaration(item: &Item) -> Option<(String, Namespace, bool)> {
    let (name, namespace, visibility) = match item {
        Item::Mod(item) => (&item.ident, Namespace::Type, &item.vis),
        Item::Struct(item) => (&item.ident, Namespace::Type, &item.vis),
        Item::Enum(item) => (&item.ident, Namespace::Type, &item.vis),
        Item::Trait(item) => (&item.ident, Namespace::Type, &item.vis),
        Item::Type(item) => (&item.ident, Namespace::Type, &item.vis),
        Item::Fn(item) => (&item.sig.ident, Namespace::Value, &item.vis),
        Item::Const(item) => (&item.ident, Namespace::Value, &item.vis),
        Item::Static(item) => (&item.ident, Namespace::Value, &item.vis),
        Item::Macro(item) => {
            let name = format!("{}!", item.ident.as_ref()?);
            return Some((name, Namespace::Value, has_attribute(&item.attrs, "macro_export")));
        }
        _ => return None,
    };
    Some((name.to_string(), namespace, is_pub(visibility)))
}

pub(super) fn attributes_of(item: &Item) -> &[Attribute] {
    match item {
        Item::Mod(item) => &item.attrs,
        Item::Struct(item) => &item.attrs,
        Item::Enum(item) => &item.attrs,
        Item::Trait(item) => &item.attrs,
        Item::Type(item) => &item.attrs,
        Item::Fn(item) => &item.attrs,
        Item::Const(item) => &item.attrs,
        Item::Static(item) => &item.attrs,
        Item::Macro(item) => &item.attrs,
        Item::Impl(item) => &item.attrs,
        Item::Use(item) => &item.attrs,
        _ => &[],
    }
}

pub(super) fn is_pub(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

pub(super) fn has_attribute(attributes: &[Attribute], name: &str) -> bool {
    let mut names = attributes
        .iter()
        .filter_map(|attribute| attribute.path().segments.last());
    names.any(|last| last.ident == name)
}

pub(super) fn is_for_tests(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        attribute.path().is_ident("cfg") && attribute.parse_args().is_ok_and(|condition: Ident| condition == "test")
    })
}
