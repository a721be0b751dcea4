//! Writes types and signatures in a form that stays the same as long as their meaning does.
//!
//! Each type gets its whole public path, however it was imported and wherever it is defined. Arguments lose their names.

use std::collections::{BTreeMap, BTreeSet};

use quote::{ToTokens, format_ident, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{FnArg, Generics, Item, PathSegment, Receiver, ReceiverKind, Signature, Type};

use super::index::{Id, Index, Target};

/// Stands for the path of a public type in a private module, which callers can use but not name.
const HIDDEN: &str = "hidden";

/// The path under which each exported item is described.
pub(super) type Names = BTreeMap<Id, String>;

/// Writes the types that appear in one module.
pub(super) struct Writer<'a> {
    index: &'a Index,
    names: &'a Names,
    module: &'a str,
    /// The type that is written as `Self`.
    owner: Option<&'a Id>,
    /// The items of these crates that were written so far.
    pub(super) mentioned: BTreeSet<Id>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(index: &'a Index, names: &'a Names, module: &'a str, owner: Option<&'a Id>) -> Self {
        Self {
            index,
            names,
            module,
            owner,
            mentioned: BTreeSet::new(),
        }
    }

    pub(super) fn of_type(&mut self, written: &Type) -> String {
        self.write(written, Self::visit_type_mut)
    }

    /// Writes the parameters of an item with their bounds; nothing if there are none.
    pub(super) fn generics(&mut self, generics: &Generics) -> String {
        let bounds = generics.where_clause.as_ref();
        let bounds = bounds.map(|bounds| format!(" {}", self.write(bounds, Self::visit_where_clause_mut)));
        self.write(generics, Self::visit_generics_mut) + &bounds.unwrap_or_default()
    }

    /// Writes `fn(&self, u8) -> bool`, followed by `async` and `unsafe` if they apply.
    pub(super) fn function(&mut self, signature: &Signature) -> String {
        let generics = self.generics(&signature.generics);
        let arguments = signature.inputs.iter().map(|argument| match argument {
            FnArg::Receiver(receiver) => self.receiver(receiver),
            FnArg::Typed(argument) => self.of_type(&argument.ty),
        });
        let arguments = Vec::from_iter(arguments).join(", ");
        let result = self.write(&signature.output, Self::visit_return_type_mut);
        let (is_async, is_unsafe) = (
            signature.asyncness.to_token_stream(),
            signature.safety.to_token_stream(),
        );
        tidy(&format!("fn{generics}({arguments}) {result} {is_async} {is_unsafe}"))
    }

    /// Writes the type of `self`, such as `&mut self` or `Arc<self>`.
    fn receiver(&mut self, receiver: &Receiver) -> String {
        match &receiver.kind {
            ReceiverKind::Typed(_, written) => self.of_type(written).replace("Self", "self"),
            ReceiverKind::Reference(_, lifetime, mutability) => tidy(&quote!(&#lifetime #mutability self).to_string()),
            _ => "self".to_owned(),
        }
    }

    /// Writes any node of the syntax. `visit` is the method of [`VisitMut`] for that node.
    pub(super) fn write<T: Clone + ToTokens>(&mut self, node: &T, visit: fn(&mut Self, &mut T)) -> String {
        let mut node = node.clone();
        visit(self, &mut node);
        tidy(&node.to_token_stream().to_string())
    }

    /// Returns the expansion of a private alias without parameters, which callers never see.
    fn behind_alias(&mut self, written: &Type) -> Option<Type> {
        let Type::Path(written) = written else { return None };
        let Target::Local(id) = self.index.resolve_type(self.module, &written.path)? else {
            return None;
        };
        let Item::Type(alias) = self.index.item(&id)? else {
            return None;
        };
        if self.names.contains_key(&id) || !alias.generics.params.is_empty() {
            return None;
        }
        let (mut expansion, mut writer) = (
            (*alias.ty).clone(),
            Writer::new(self.index, self.names, &id.module, None),
        );
        writer.visit_type_mut(&mut expansion);
        self.mentioned.append(&mut writer.mentioned);
        Some(expansion)
    }
}

impl VisitMut for Writer<'_> {
    fn visit_type_mut(&mut self, written: &mut Type) {
        match self.behind_alias(written) {
            Some(expansion) => *written = expansion,
            None => visit_mut::visit_type_mut(self, written),
        }
    }

    fn visit_type_path_mut(&mut self, written: &mut syn::TypePath) {
        match &mut written.qself {
            // In `<T as Trait>::Item`, the position of `>` counts segments, so the path must keep its length.
            Some(qualifier) => self.visit_qself_mut(qualifier),
            None => self.visit_path_mut(&mut written.path),
        }
    }

    fn visit_path_mut(&mut self, path: &mut syn::Path) {
        visit_mut::visit_path_mut(self, path);
        let target = self.index.resolve_type(self.module, path);
        let Some(last) = path.segments.pop() else {
            return;
        };
        let whole = match target {
            Some(Target::Local(id)) if Some(&id) == self.owner && last.arguments.is_none() => "Self".to_owned(),
            Some(Target::Local(id)) => {
                let name = name_of(self.names, &id);
                self.mentioned.insert(id);
                name
            }
            Some(Target::Foreign(whole)) => whole,
            None => last.ident.to_string(),
        };
        path.leading_colon = None;
        path.segments = whole
            .split("::")
            .map(|name| PathSegment::from(format_ident!("{name}")))
            .collect();
        if let Some(segment) = path.segments.last_mut() {
            segment.arguments = last.arguments;
        }
    }
}

/// Returns the path under which an item is described, also if it is not exported.
pub(super) fn name_of(names: &Names, id: &Id) -> String {
    let hidden = || format!("{HIDDEN}::{}", id.name);
    names.get(id).cloned().unwrap_or_else(hidden)
}

/// Removes the spaces that separate all tokens, and the commas at the end of lists, which depend on the line breaks.
fn tidy(tokens: &str) -> String {
    const REPLACEMENTS: [(&str, &str); 12] = [
        (" :: ", "::"),
        (" <", "<"),
        ("< ", "<"),
        (" >", ">"),
        (" ,", ","),
        (" ;", ";"),
        (" :", ":"),
        ("& ", "&"),
        ("? ", "?"),
        (", >", ">"),
        (",>", ">"),
        (",(", "("),
    ];
    let text = Vec::from_iter(tokens.split_whitespace()).join(" ");
    let text = REPLACEMENTS
        .iter()
        .fold(text, |text, (from, to)| text.replace(from, to));
    text.trim_end_matches(',').to_owned()
}
