//! States the facts about the public items in an index.

use std::collections::{BTreeMap, BTreeSet};

use syn::punctuated::Punctuated;
use syn::visit_mut::VisitMut;
use syn::{
    Attribute, Fields, GenericArgument, ImplItem, Item, ItemEnum, ItemImpl, ItemTrait, PathArguments, Signature, Token,
    TraitItem, Type,
};

use super::fact::{self, EXHAUSTIVE, FIELD, Fact, Facts, REQUIRED, UNIT, VARIANT};
use super::index::{Id, Index, Target, has_attribute, is_for_tests, is_pub};
use super::signature::{Names, Writer, name_of};

/// Returns the facts about all public items. An item with several paths is described under the shortest path that is
/// `released`, so an item that has moved is still compared with its record.
pub(super) fn crates(index: &Index, released: &Facts) -> Facts {
    let mut exports = index.exports();
    exports.sort_by_cached_key(|(path, _)| (!fact::has(released, path), path.len(), path.clone()));
    let (mut names, mut facts) = (Names::new(), Facts::new());
    for (path, target) in exports {
        let statement = match target {
            Some(Target::Local(id)) if index.is_module(&id) => "mod".to_owned(),
            Some(Target::Local(id)) => match names.entry(id).or_insert_with(|| path.clone()) {
                name if *name == path => continue,
                name => format!("is {name}"),
            },
            Some(Target::Foreign(name)) => format!("is {name}"),
            None => "exists".to_owned(),
        };
        facts.insert(Fact::new(&path, &statement));
    }

    // Callers also use the public types that signatures mention, even those that they cannot name.
    let impls = impls_by_type(index);
    let (mut waiting, mut described) = (Vec::from_iter(names.keys().cloned()), BTreeSet::new());
    while let Some(id) = waiting.pop() {
        if !described.insert(id.clone()) {
            continue;
        }
        let path = name_of(&names, &id);
        let blocks = impls.get(&id).into_iter().flatten();
        let blocks = blocks.map(|(module, block)| (*module, Some(*block)));
        for (module, block) in blocks.chain([(id.module.as_str(), None)]) {
            let mut description = Description {
                writer: Writer::new(index, &names, module, Some(&id)),
                facts: Vec::new(),
            };
            match (block, index.item(&id)) {
                (Some(block), _) => description.add_impl(&path, block),
                (None, Some(item)) => description.add_item(&path, item),
                (None, None) => {}
            }
            let Description {
                writer,
                facts: mut found,
            } = description;
            // A literal or a `match` would have to name the type.
            found.retain(|fact| names.contains_key(&id) || fact.statement != EXHAUSTIVE);
            let is_private_impl = block.is_some_and(|block| block.trait_.is_some())
                && writer.mentioned.iter().any(|other| !index.is_public(other));
            if !is_private_impl {
                facts.extend(found);
                waiting.extend(writer.mentioned);
            }
        }
    }
    facts
}

/// Assigns each `impl` to the first type or trait of these crates that its header mentions.
fn impls_by_type(index: &Index) -> BTreeMap<Id, Vec<(&str, &ItemImpl)>> {
    let (mut impls, no_names) = (BTreeMap::<Id, Vec<_>>::new(), Names::new());
    for (module, block) in &index.impls {
        let own = match &*block.self_ty {
            Type::Path(own) => index.resolve_type(module, &own.path),
            _ => None,
        };
        let mut writer = Writer::new(index, &no_names, module, None);
        writer.of_type(&block.self_ty);
        if let Some((name, _)) = &block.trait_ {
            writer.write(name, Writer::visit_path_mut);
        }
        let owner = match own {
            Some(Target::Local(id)) => Some(id),
            _ => writer.mentioned.into_iter().min_by_key(|id| id.name.clone()),
        };
        if let Some(owner) = owner {
            impls.entry(owner).or_default().push((module.as_str(), block));
        }
    }
    impls
}

/// The facts about one definition or one `impl`.
struct Description<'a> {
    writer: Writer<'a>,
    facts: Vec<Fact>,
}

impl Description<'_> {
    fn add_item(&mut self, path: &str, item: &Item) {
        let statement = match item {
            Item::Struct(item) => {
                self.add_derives(path, &item.attrs);
                self.add_fields(path, &item.fields, &item.attrs, |field| is_pub(&field.vis));
                format!("struct{}", self.writer.generics(&item.generics))
            }
            Item::Enum(item) => {
                self.add_derives(path, &item.attrs);
                self.add_variants(path, item);
                format!("enum{}", self.writer.generics(&item.generics))
            }
            Item::Trait(item) => {
                self.add_trait_members(path, item);
                let bounds = item.supertraits.iter();
                let bounds = bounds.map(|bound| self.writer.write(bound, Writer::visit_type_param_bound_mut));
                let bounds = Vec::from_iter(BTreeSet::from_iter(bounds)).join(" + ");
                // The attribute changes the signatures of the methods, and every implementation must repeat it.
                let is_boxed = has_attribute(&item.attrs, "async_trait");
                let attribute = if is_boxed { " with async_trait" } else { "" };
                format!("trait{} {bounds}{attribute}", self.writer.generics(&item.generics))
            }
            Item::Type(item) => {
                let generics = self.writer.generics(&item.generics);
                format!("type{generics} = {}", self.writer.of_type(&item.ty))
            }
            Item::Fn(item) => return self.add_function(path, &item.sig, ""),
            Item::Const(item) => format!("const {}", self.writer.of_type(&item.ty)),
            Item::Static(item) => format!("static {}", self.writer.of_type(&item.ty)),
            _ => "exists".to_owned(),
        };
        self.add(path, &statement);
    }

    fn add_variants(&mut self, path: &str, item: &ItemEnum) {
        if !has_attribute(&item.attrs, "non_exhaustive") {
            self.add(path, EXHAUSTIVE);
        }
        for variant in item.variants.iter().filter(|variant| !is_for_tests(&variant.attrs)) {
            let own = format!("{path}::{}", variant.ident);
            self.add(&own, VARIANT);
            self.add_fields(&own, &variant.fields, &variant.attrs, |_| true);
            for field in variant
                .fields
                .iter()
                .filter(|field| has_attribute(&field.attrs, "from"))
            {
                let cause = self.writer.of_type(&field.ty);
                self.add(path, &format!("impl From<{cause}>"));
            }
        }
    }

    fn add_fields(
        &mut self,
        path: &str,
        fields: &Fields,
        attributes: &[Attribute],
        is_public: fn(&syn::Field) -> bool,
    ) {
        let present = Vec::from_iter(fields.iter().filter(|field| !is_for_tests(&field.attrs)));
        if present.iter().all(|field| is_public(field)) && !has_attribute(attributes, "non_exhaustive") {
            self.add(path, EXHAUSTIVE);
        }
        if matches!(fields, Fields::Unit) {
            self.add(path, UNIT);
        }
        for (position, field) in present.into_iter().enumerate().filter(|(_, field)| is_public(field)) {
            let name = field.ident.as_ref().map_or(position.to_string(), ToString::to_string);
            let statement = format!("{FIELD} {}", self.writer.of_type(&field.ty));
            self.add(&format!("{path}::{name}"), &statement);
        }
    }

    fn add_derives(&mut self, path: &str, attributes: &[Attribute]) {
        let lists = attributes
            .iter()
            .filter(|attribute| attribute.path().is_ident("derive"));
        let lists = lists.flat_map(|list| list.parse_args_with(Punctuated::<syn::Path, Token![,]>::parse_terminated));
        for name in lists
            .flatten()
            .filter_map(|name| Some(name.segments.last()?.ident.to_string()))
        {
            self.add(path, &format!("impl {name}"));
            // thiserror derives both traits.
            if name == "Error" {
                self.add(path, "impl Display");
            }
        }
    }

    fn add_trait_members(&mut self, path: &str, item: &ItemTrait) {
        for member in &item.items {
            let (name, is_required) = match member {
                TraitItem::Fn(member) => (&member.sig.ident, member.default.is_none()),
                TraitItem::Const(member) => (&member.ident, member.default.is_none()),
                TraitItem::Type(member) => (&member.ident, member.default.is_none()),
                _ => continue,
            };
            let own = format!("{path}::{name}");
            match member {
                TraitItem::Fn(member) => self.add_function(&own, &member.sig, ""),
                TraitItem::Const(member) => self.add_constant(&own, &member.ty),
                TraitItem::Type(member) => {
                    let bounds = member.bounds.iter();
                    let bounds = bounds.map(|bound| self.writer.write(bound, Writer::visit_type_param_bound_mut));
                    let statement = format!("type {}", Vec::from_iter(bounds).join(" + "));
                    self.add(&own, &statement);
                }
                _ => {}
            }
            if is_required {
                self.add(&own, REQUIRED);
            }
        }
    }

    fn add_impl(&mut self, path: &str, block: &ItemImpl) {
        let implementor = self.writer.of_type(&block.self_ty);
        // An `impl` for only some type arguments, or for another type, says so.
        let condition = match implementor.as_str() {
            "Self" => String::new(),
            _ => format!(" for{} {implementor}", self.writer.generics(&block.generics)),
        };
        match &block.trait_ {
            Some((name, _)) => self.add_trait_impl(path, block, name, &condition),
            None => self.add_methods(path, block, &condition),
        }
    }

    fn add_methods(&mut self, path: &str, block: &ItemImpl, condition: &str) {
        for member in &block.items {
            match member {
                ImplItem::Fn(member) if is_pub(&member.vis) && !is_for_tests(&member.attrs) => {
                    self.add_function(&format!("{path}::{}", member.sig.ident), &member.sig, condition);
                }
                ImplItem::Const(member) if is_pub(&member.vis) && !is_for_tests(&member.attrs) => {
                    self.add_constant(&format!("{path}::{}", member.ident), &member.ty);
                }
                _ => {}
            }
        }
    }

    /// Names the trait as `derive` does, without its module and without the parameters of the `impl`, so that a derived and
    /// a written implementation are the same fact.
    fn add_trait_impl(&mut self, path: &str, block: &ItemImpl, name: &syn::Path, condition: &str) {
        let Some(last) = name.segments.last() else { return };
        // This only notes the mention of a private trait.
        self.writer.write(name, Writer::visit_path_mut);
        let mut arguments = Vec::new();
        if let PathArguments::AngleBracketed(written) = &last.arguments {
            for argument in &written.args {
                if let GenericArgument::Type(argument) = argument {
                    arguments.push(self.writer.of_type(argument));
                }
            }
        }
        arguments.retain(|argument| {
            block
                .generics
                .type_params()
                .all(|parameter| parameter.ident != argument)
        });
        let arguments = if arguments.is_empty() {
            String::new()
        } else {
            format!("<{}>", arguments.join(", "))
        };
        let header = format!("impl {}{arguments}{condition}", last.ident);
        self.add(path, &header);
        for member in &block.items {
            if let ImplItem::Type(member) = member {
                let statement = format!("{header} with {} = {}", member.ident, self.writer.of_type(&member.ty));
                self.add(path, &statement);
            }
        }
    }

    fn add_function(&mut self, path: &str, signature: &Signature, condition: &str) {
        let statement = self.writer.function(signature) + condition;
        self.add(path, &statement);
        if signature.constness.is_some() {
            self.add(path, "const");
        }
    }

    fn add_constant(&mut self, path: &str, written: &Type) {
        let statement = format!("const {}", self.writer.of_type(written));
        self.add(path, &statement);
    }

    fn add(&mut self, path: &str, statement: &str) {
        self.facts.push(Fact::new(path, statement.trim_end()));
    }
}
