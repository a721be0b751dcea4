//! The baseline for the hit rate: a plain cache of layers that drops the least recently used one.

use lru::LruCache;

use super::registries::Layer;

pub(super) struct PlainCache {
    layers: LruCache<Layer, ()>,
    used: u64,
    capacity: u64,
    /// The layers of only copies and wanted images. They always hit, and their size is deducted from the capacity.
    protected: Vec<Layer>,
}

impl Default for PlainCache {
    fn default() -> Self {
        Self {
            layers: LruCache::unbounded(),
            used: 0,
            capacity: u64::MAX,
            protected: Vec::new(),
        }
    }
}

impl PlainCache {
    /// Leaves the cache the part of `capacity` that the `protected` layers do not take.
    pub(super) fn resize(&mut self, capacity: u64, protected: Vec<Layer>) {
        self.capacity = capacity.saturating_sub(protected.iter().map(|layer| layer.size).sum());
        for layer in &protected {
            self.used -= self.layers.pop(layer).map_or(0, |()| layer.size);
        }
        self.protected = protected;
        self.shrink();
    }

    /// Returns whether the request is a hit.
    pub(super) fn get(&mut self, layer: Layer) -> bool {
        let is_hit = self.protected.contains(&layer) || self.layers.get(&layer).is_some();
        if !is_hit && layer.size <= self.capacity {
            self.layers.put(layer, ());
            self.used += layer.size;
            self.shrink();
        }
        is_hit
    }

    fn shrink(&mut self) {
        while self.used > self.capacity {
            self.used -= self.layers.pop_lru().unwrap().0.size;
        }
    }
}
