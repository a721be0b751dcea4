//! Says whether a node has the images of the Prefetches that hold the startup taint.

use jiff::Timestamp;

use super::lack::{NodeView, PrefetchView};
use super::survey::message;
use crate::state::State;

pub(in crate::plan) struct Awaited<'a> {
    /// The named Prefetches that are carried out; `None` while they are unknown.
    views: Option<Vec<PrefetchView<'a>>>,
    names: &'a [String],
    nodes: Vec<NodeView<'a>>,
}

impl<'a> Awaited<'a> {
    pub(in crate::plan) fn new(state: &'a State, now: Timestamp) -> Self {
        let names = &state.startup.settings.prefetches;
        let is_needed = state.prefetches.is_enabled && !names.is_empty();
        let wanted = if is_needed {
            state.prefetches.wanted()
        } else {
            Some(&[][..])
        };
        let views = wanted.map(|wanted| {
            let all = wanted.iter().enumerate();
            let named = all.filter(|(_, wanted)| names.contains(&wanted.name) && !wanted.settings.is_paused);
            named
                .filter_map(|wanted| PrefetchView::new(state, wanted, now))
                .collect()
        });
        let nodes = if is_needed { NodeView::all(state) } else { Vec::new() };
        Self { views, names, nodes }
    }

    /// Returns which image the node still lacks, and why.
    pub(in crate::plan) fn problem(&self, node: &str) -> Option<String> {
        let Some(views) = &self.views else {
            return Some("the controller does not know the state of the Prefetches yet".to_owned());
        };
        let node = self.node(node)?;
        views.iter().filter(|view| view.selects(node)).find_map(|view| {
            let (image, lack) = view
                .images
                .iter()
                .filter(|image| !view.is_recalled(image.wanted))
                .find_map(|image| Some((image, view.lack(node, image)?)))?;
            // The events of nodes are in the namespace `default`.
            if view.state.is_private(&image.wanted.image) {
                return Some(format!(
                    "the node lacks a private image of the Prefetch {}",
                    view.wanted.name
                ));
            }
            let (image, prefetch, why) = (&image.wanted.written, &view.wanted.name, message(view, lack));
            Some(format!("the node lacks {image} of the Prefetch {prefetch}: {why}"))
        })
    }

    /// Says what is wrong with a named Prefetch, if it cannot help the node to wait.
    pub(in crate::plan) fn hopeless(&self, node: &str) -> Option<String> {
        let node = self.node(node);
        self.names.iter().find_map(|name| {
            let Some(view) = self.views.iter().flatten().find(|view| view.wanted.name == *name) else {
                return Some(format!("the Prefetch {name} is missing, paused or invalid"));
            };
            let has_recall = node.is_some_and(|node| view.selects(node))
                && view.images.iter().any(|image| view.is_recalled(image.wanted));
            has_recall.then(|| format!("the Prefetch {name} has a recalled image"))
        })
    }

    /// Returns the end of a sentence about the named Prefetches that do not select the node, or an empty text.
    pub(in crate::plan) fn remark(&self, node: &str) -> String {
        let (node, views) = (self.node(node), self.views.iter().flatten());
        let others = views.filter(|view| !node.is_some_and(|node| view.selects(node)));
        others
            .map(|view| format!("; the Prefetch {} does not select the node", view.wanted.name))
            .collect()
    }

    fn node(&self, name: &str) -> Option<&NodeView<'a>> {
        self.nodes
            .get(self.nodes.binary_search_by(|node| node.name.cmp(name)).ok()?)
    }
}
