// The fields of the API's documents that the page uses. docs/reference/api.md describes them.

import type { Child } from "./static/dom.js";

/** Fetches the documents of a view, and builds it. */
export type View = (
  parameters: Record<string, string>,
  status: Promise<Status>,
) => Promise<{ title: string; content: Exclude<Child, unknown[]>[]; isLoading?: boolean }>;

export interface Documents {
  status: Status;
  traffic: TrafficDocument;
  images: {
    images: ImageRow[];
    total: number;
    summary: Tally;
    loading: boolean;
    caveat: string | null;
    listed_at_ms: number;
  };
  image: ImageDetails;
  sources: { sources: Source[]; loading: boolean };
  removals: { removals: { image: string; at_ms: number; reason: string; explanation: string }[]; total: number };
  pulls: { pulls: Pull[]; truncated: boolean; gaps: string[] };
  "running-pulls": { pulls: RunningPull[]; total: number };
  prefetches: { prefetches: Prefetch[] };
}

export interface Pull {
  client: string;
  repository: string;
  tag: string | null;
  digest: string;
  from: string;
  count: number;
  last_ms: number;
}

export interface RunningPull {
  node: string;
  image: string;
  bytes_done: number;
  bytes_total: number | null;
  bytes_per_second: number;
  limit: string;
  running_ms: number;
}

export interface Prefetch {
  name: string;
  phase: string;
  message: string;
  nodes_ready: number;
  nodes: number;
  images: {
    image: string;
    nodes: number;
    outdated: number;
    missing_count: number;
    missing: { node: string; reason: string; message: string }[];
  }[];
}

export interface Status {
  environment: "machine" | "kubernetes";
  name: string;
  proxy_address: string | null;
  quorum: boolean;
  proxies?: { ready?: number; wanted?: number; error?: string };
  failure_tolerance: number | null;
  shared_machine?: { machine: string };
  backlog?: { work: string; left: number; detail: string };
  warnings: string[];
  object_store?: {
    url: string | null;
    home: string;
    objects: { count: number; bytes: number };
    waiting: number;
    saved_ms_ago: number | null;
    problem: { kind: string; message: string } | null;
  };
  fills: {
    node: string;
    digest: string;
    repository: string;
    source: string;
    bytes_done: number;
    bytes_total: number | null;
  }[];
  nodes: {
    name: string;
    state: "ok" | "degraded" | "failing" | "unreachable";
    error: string | null;
    lag: number | null;
    may_stop: { safe: boolean; reason: string };
    lost_volume?: { machine: string; replacement: string };
    status: {
      role: string;
      version?: string;
      degraded: string[];
      is_counting?: boolean;
      blobs: { count: number; bytes: number };
      copies: { expected: number; missing: number };
      disk: { free_bytes: number; total_bytes: number };
      shortage?: { missing_bytes: number };
      parent?: { host: string; blob_bytes: number; problem: string | null };
      irreplaceable?: { count: number; bytes: number };
      load?: { readers: number; sent_bytes: number; sent_bytes_per_second: number; queued_fills: number };
    } | null;
  }[];
}

export type Traffic = Record<
  "hits" | "misses" | "stale" | "failed" | "served_bytes" | "saved_bytes" | "peer_bytes",
  number
>;

export interface TrafficDocument {
  period: string;
  step_s: number;
  total: Traffic;
  steps: (Traffic & { start_s: number })[];
  not_counted: string[];
}

export type Outlook = "fails" | "bypassed" | "unknown" | "older" | "one_replica" | "served";
export type Tally = Record<Outlook | "images" | "only_copies" | "pods_at_risk", number>;

interface Image {
  outlook: Outlook;
  outlook_reason: string | null;
  size_bytes: number;
  used_at_ms: number | null;
  pinned: boolean;
  private: boolean;
  stale: boolean;
  offline?: boolean;
  removed: boolean;
  attachments: { name: string; kind: string }[];
  only_copy: { reason: "gone" | "refused"; since_ms: number | null } | null;
}

export interface TagHistory {
  versions: { digest: string; since_ms: number | null; cached: boolean }[];
  frozen: boolean;
  overdue: boolean;
  freshness: string | null;
  cool_down: string | null;
  held_back: { digest: string; until_ms: number | null } | null;
}

export interface ImageRow extends Image {
  frozen: boolean;
  overdue: boolean;
  cooling_down: boolean;
  name: string;
  repository: string;
  pods: number | null;
  replicas: number | null;
  in_store: boolean;
}

export interface ImageDetails extends Image {
  image: string;
  reason: string;
  digest: string | null;
  pull_name: string | null;
  source_digest: string | null;
  history: TagHistory | null;
  checked_at_ms: number | null;
  missing_at_ms: number | null;
  source_trouble: string | null;
  source_failed_ms_ago: number | null;
  advice: string | null;
  removal?: { at_ms: number };
  removal_explanation: string | null;
  why_it_stays: string | null;
  caveat: string | null;
  did_you_mean: string[];
  exchanged: { cache_node_bytes: number; peer_bytes: number };
  manifests: {
    platform: string | null;
    cached: boolean;
    blobs: {
      digest: string;
      size_bytes: number;
      held_by: string[];
      nodes: { here: boolean; source: string | null; fetched_at_ms: number | null; reason: string | null }[];
    }[];
  }[];
  cached_image: {
    name: string;
    expires_at: string | null;
    used_by: { count: number; pods: { name: string }[]; workloads: { kind: string; name: string }[] };
    not_rewritten: { reasons: { reason: string; message: string; count: number; pods: { name: string }[] }[] };
  } | null;
}

export interface Source {
  registry: string;
  state: "rate_limited" | "failing" | "partly_failing" | "unknown" | "ok";
  failures: {
    repository: string | null;
    asked_for?: string;
    kind?: string;
    cause: string;
    failed_ms_ago: number | null;
  }[];
  rate_limit: { limit: number | null; remaining: number | null; blocked_for_ms: number | null } | null;
  traffic: Traffic;
  images: Tally;
}
