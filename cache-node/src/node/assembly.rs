//! Creates and starts the parts of a cluster member, from the lowest layer upwards. Each part gets the parts that it
//! depends on.

mod base;
mod disk;

use std::sync::Arc;

pub(super) use self::base::Base;
pub(super) use self::disk::Disk;
use crate::access::admission::{AdmissionParts, Admissions};
use crate::access::controller_heartbeat::ControllerHeartbeat;
use crate::access::grant_list::GrantList;
use crate::access::granting::Granting;
use crate::access::provisional_node_access::ProvisionalNodeAccess;
use crate::access::read_access::ReadAccess;
use crate::access::share::Share;
use crate::api::ControlParts;
use crate::api::authorization::ProxyRoutes;
use crate::api::extended::ExtendedParts;
use crate::api::redacted_reports::RedactedReports;
use crate::api::registry::{Registry, RegistryParts};
use crate::api::reports::{ReportParts, Reports};
use crate::api::shared_port::SharedPort;
use crate::api::transfer::TransferParts;
use crate::balance::Balancer;
use crate::blob_store::BlobStore;
use crate::blob_store::read_times::ReadTimes;
use crate::config::Config;
use crate::images::attestations::backfill::Backfill;
use crate::images::attestations::{Attempts, Attestations};
use crate::images::completion::{self, CompletionParts};
use crate::images::desired::filler::{Filler, FillerParts};
use crate::images::desired::observer::{self, ObserverParts};
use crate::images::desired::status_log::ImageStatusLog;
use crate::images::gc::collector::{Collector, CollectorParts};
use crate::images::gc::usage_log::{UsageLog, UsageRecorder};
use crate::images::regular_checks::RegularChecks;
use crate::images::stale_tags::StaleTags;
use crate::load::Loads;
use crate::object_store::{self, ObjectParts};
use crate::object_store_client::Bucket;
use crate::proposals::StoredReplicas;
use crate::pull::blobs::{BlobParts, Blobs, CopyRate};
use crate::pull::completion_queue::{CompletionItems, CompletionQueue};
use crate::pull::listings::Listings;
use crate::pull::lookups::Lookups;
use crate::pull::manifests::{ManifestParts, Manifests};
use crate::pull::referrers::Referrers;
use crate::pull::source_checks::SourceChecks;
use crate::pull::tags::{TagParts, Tags};
use crate::pull_log::PullLog;
use crate::recalls::Recalls;
use crate::replicas::extra::{self, ExtraReplicaParts, ExtraReplicas, OwnReplicas};
use crate::replicas::repair::{self, RepairParts, ReplicaScans};
use crate::replicas::unneeded::{UnneededDeletions, UnneededReplicas};
use crate::swarms::Swarms;
use crate::traffic::TrafficMeter;
use crate::traffic::requests::RequestCounter;

/// The parts that answer requests.
pub(super) struct Domain {
    pub(super) control: Arc<ControlParts>,
    pub(super) shared_port: Option<SharedPort>,
    pub(super) routes: Arc<ProxyRoutes>,
    pub(super) blobs: Arc<Blobs>,
    pub(super) copies: Arc<OwnReplicas>,
    pub(super) registry: Arc<Registry>,
    pub(super) reports: Arc<Reports>,
    pub(super) redacted: Arc<RedactedReports>,
    pub(super) inventory: ReplicaScans,
    pub(super) transfer: TransferParts,
    pub(super) extended: ExtendedParts,
}

impl Domain {
    pub(super) fn start(
        config: &Config,
        base: &Base,
        disk: Disk,
        traffic: &Arc<TrafficMeter>,
        pulls: Arc<PullLog>,
    ) -> Self {
        let Disk {
            state: disk,
            store,
            provenance,
            generations,
            fills,
        } = disk;
        let unneeded_replicas = Arc::new(UnneededReplicas::new(Arc::clone(&store)));
        let copies: Arc<dyn StoredReplicas> = Arc::<UnneededReplicas>::clone(&unneeded_replicas);
        base.proposals.set_replicas(Arc::clone(&copies));
        let bucket = config.object_store.clone().map(|settings| {
            let bucket = Bucket::new(settings, &config.upstream);
            (Arc::new(bucket), Arc::<ReadTimes>::default())
        });
        let blobs = Arc::new(Blobs::new(BlobParts {
            store: Arc::clone(&store),
            bucket: bucket.clone(),
            fills,
            generations: Arc::clone(&generations),
            peers: base.peers.clone(),
            sources: Arc::clone(&base.sources),
            metadata: base.metadata.clone(),
            proposals: base.proposals.clone(),
            copies,
            copy_rate: Arc::new(CopyRate::new(config.copy_bytes_per_second)),
            tasks: base.tasks.clone(),
        }));
        let extra_copies = Arc::new(ExtraReplicas::default());
        let copies = start_deletions(base, &store, &blobs, &extra_copies, &unneeded_replicas);
        let objects = bucket.clone().map(|(bucket, read_times)| {
            let parts = ObjectParts {
                bucket,
                owner_timeout: config.owner_timeout(),
                blobs: Arc::clone(&blobs),
                metadata: base.metadata.clone(),
                peers: base.peers.clone(),
                store: Arc::clone(&store),
                provenance: Arc::clone(&provenance),
                read_times,
                generations: Arc::clone(&generations),
                own_replicas: Arc::clone(&copies),
                extra_copies: Arc::clone(&extra_copies),
                data_dir: config.data_dir.clone(),
            };
            object_store::start(parts, &base.workers)
        });
        let parts = RepairParts {
            metadata: base.metadata.clone(),
            peers: base.peers.clone(),
            blobs: Arc::clone(&blobs),
            store: Arc::clone(&store),
            provenance: Arc::clone(&provenance),
            extra_copies: Arc::clone(&extra_copies),
            unneeded_replicas,
            proposals: base.proposals.clone(),
        };
        let inventory = repair::start(parts, &base.workers);
        let scrub = disk::start_scrub(config, &store, &disk, &blobs, &base.workers);
        let provisional_access = Arc::new(ProvisionalNodeAccess::default());
        let read_access = ReadAccess::new(
            base.metadata.clone(),
            Arc::clone(&provisional_access),
            Arc::clone(&base.keys),
            base.rules.clone(),
            &config.access,
        );
        let (completion, to_complete) = CompletionQueue::new();
        let manifests = manifests(base, &blobs, &completion);
        base.workers.start(Collector::new(CollectorParts {
            metadata: base.metadata.clone(),
            checks: source_checks(base),
            peers: base.peers.clone(),
            blobs: Arc::clone(&blobs),
            rules: config.retention.rules(),
            requests: base.gc_requests.clone(),
        }));
        let usage = UsageLog::new(config.retention.rules());
        base.workers.start(UsageRecorder {
            log: usage.clone(),
            metadata: base.metadata.clone(),
            manifests: Arc::clone(&manifests),
            proposals: base.proposals.clone(),
        });
        let lookups = Lookups::new(base.metadata.clone(), base.proposals.clone(), base.tasks.clone());
        let tags = Arc::new(tags(config, base, &manifests, &completion, &lookups));
        let referrers = Arc::new(Referrers::new(Arc::clone(&base.sources), lookups, base.tasks.clone()));
        let attestations = Attestations {
            metadata: base.metadata.clone(),
            peers: base.peers.clone(),
            sources: Arc::clone(&base.sources),
            manifests: Arc::clone(&manifests),
            blobs: Arc::clone(&blobs),
            tags: Arc::clone(&tags),
            referrers: Arc::clone(&referrers),
            completion: completion.clone(),
            tasks: base.tasks.clone(),
            attempts: Attempts::default(),
        };
        start_completion(config, base, Arc::new(attestations), to_complete);
        if let Some(interval) = config.freshness.check_interval() {
            let checks = RegularChecks::new(&source_checks(base), interval, usage.recorded_every_s());
            base.workers.start(checks);
        }
        let stale_tags = StaleTags::new(base.metadata.clone(), Arc::clone(&base.sources), Arc::clone(&tags));
        base.workers.start(stale_tags);
        let bucket = bucket.map(|(bucket, _read_times)| bucket);
        let status_log = start_desired(base, (&blobs, bucket.clone()), &manifests, &tags, completion);
        let is_on_one_machine = config.listen.registry.ip().is_loopback();
        let swarms = Arc::new(Swarms::new(Arc::clone(&blobs), is_on_one_machine, base.tasks.clone()));
        let balancer = Balancer::start(base.peers.clone(), Arc::clone(&blobs), &base.workers);
        let loads = Loads {
            metadata: base.metadata.clone(),
            proposals: base.proposals.clone(),
            peers: base.peers.clone(),
            blobs: Arc::clone(&blobs),
            manifests: Arc::clone(&manifests),
            store: Arc::clone(&store),
            bucket,
            generations,
            provenance: Arc::clone(&provenance),
            client: base.sources.client().clone(),
            rules: base.rules.clone(),
            hosts: Arc::clone(&base.hosts),
            enforces_access: config.access.enforce,
            keeps_disk: config.keeps_disk != Some(false),
            shared_volume: is_on_one_machine.then(|| config.data_dir.clone()),
            versions_kept: config.versions_kept,
            tag_moves: tokio::sync::Semaphore::new(1),
        };
        let share = config.share.clone().map(|settings| Share::start(settings, &base.tasks));
        let reports = Arc::new(Reports::new(ReportParts {
            share: share.clone(),
            rollback_time_left: base.rollback_time_left.clone(),
            balancer: Arc::clone(&balancer),
            swarms: Arc::clone(&swarms),
            gc_requests: base.gc_requests.clone(),
            metadata: base.metadata.clone(),
            peers: base.peers.clone(),
            blobs: Arc::clone(&blobs),
            manifests: Arc::clone(&manifests),
            store,
            provenance,
            sources: Arc::clone(&base.sources),
            rules: base.rules.clone(),
            tokens: Arc::clone(&base.tokens),
            inventory: inventory.clone(),
            scrub,
            objects,
            disk,
            status_log: Arc::clone(&status_log),
            workers: base.workers.clone(),
        }));
        let recalls = Recalls::start(base.metadata.clone(), config.access.enforce, &base.workers);
        let redacted = RedactedReports {
            reports: Arc::clone(&reports),
            metadata: base.metadata.clone(),
            read_access: read_access.clone(),
            recalls: Arc::clone(&recalls),
            pulls: Arc::clone(&pulls),
            blobs: Arc::clone(&blobs),
        };
        let control = control_parts(
            config,
            base,
            status_log,
            Arc::clone(&tags),
            provisional_access,
            Arc::clone(&reports),
            extra_copies,
        );
        let registry = Arc::new(Registry::new(RegistryParts {
            metadata: base.metadata.clone(),
            client: base.sources.client().clone(),
            trusts_plain: config.tls.is_none(),
            read_access: read_access.clone(),
            balancer,
            swarms,
            manifests,
            tags,
            blobs: Arc::clone(&blobs),
            listings: Listings::new(base.metadata.clone(), Arc::clone(&base.sources)),
            referrers,
            usage,
            recalls: Arc::clone(&recalls),
            pulls: Arc::clone(&pulls),
            traffic: RequestCounter {
                meter: Arc::clone(traffic),
                metadata: base.metadata.clone(),
                peers: base.peers.clone(),
                sources: Arc::clone(&base.sources),
                tasks: base.tasks.clone(),
            },
        }));
        let shared_port = share.map(|share| SharedPort::new(share, &registry, read_access.clone(), Arc::clone(&blobs)));
        let routes = ProxyRoutes {
            metadata: base.metadata.clone(),
            read_access,
            client: base.sources.client().clone(),
            registry: Arc::clone(&registry),
            zones: Arc::clone(&control.zones),
            recalls: Arc::clone(&recalls),
            pulls: Arc::clone(&pulls),
        };
        Self {
            control,
            shared_port,
            routes: Arc::new(routes),
            blobs: Arc::clone(&blobs),
            copies,
            registry,
            reports: Arc::clone(&reports),
            redacted: Arc::new(redacted),
            inventory,
            transfer: TransferParts { loads, reports },
            extended: ExtendedParts {
                recalls,
                pulls,
                blobs,
                sources: Arc::clone(&base.sources),
            },
        }
    }
}

fn control_parts(
    config: &Config,
    base: &Base,
    status_log: Arc<ImageStatusLog>,
    tags: Arc<Tags>,
    provisional_access: Arc<ProvisionalNodeAccess>,
    reports: Arc<Reports>,
    extra_copies: Arc<ExtraReplicas>,
) -> Arc<ControlParts> {
    let controller_heartbeat = ControllerHeartbeat::new(base.peers.clone(), base.tasks.clone());
    let admissions = AdmissionParts {
        metadata: base.metadata.clone(),
        sources: Arc::clone(&base.sources),
        proposals: base.proposals.clone(),
        rules: base.rules.clone(),
        keys: Arc::clone(&base.keys),
        controller_heartbeat: config.access.enforce.then(|| Arc::clone(&controller_heartbeat)),
        hosts: Arc::clone(&base.hosts),
    };
    Arc::new(ControlParts {
        metadata: base.metadata.clone(),
        peers: base.peers.clone(),
        status_log,
        tags,
        source_checks: source_checks(base),
        admissions: Admissions::new(admissions, &base.tasks),
        granting: Granting::new(
            base.metadata.clone(),
            Arc::clone(&base.keys),
            &base.rules,
            &base.sources,
            &base.tasks,
        ),
        grants: GrantList::new(base.metadata.clone(), Arc::clone(&base.keys)),
        controller_heartbeat,
        provisional_access,
        reports,
        restart_order: Arc::clone(&base.restart_order),
        gc_requests: base.gc_requests.clone(),
        extra_copies,
        zones: Arc::default(),
    })
}

/// Starts the tasks that delete replicas. Returns the part that confirms replicas to other nodes.
fn start_deletions(
    base: &Base,
    store: &Arc<dyn BlobStore>,
    blobs: &Arc<Blobs>,
    extra_copies: &Arc<ExtraReplicas>,
    unneeded_replicas: &Arc<UnneededReplicas>,
) -> Arc<OwnReplicas> {
    base.workers.start(UnneededDeletions {
        metadata: base.metadata.clone(),
        store: Arc::clone(store),
        copies: Arc::clone(unneeded_replicas),
        extra_copies: Arc::clone(extra_copies),
    });
    let own_replicas = OwnReplicas::new(
        base.metadata.clone(),
        base.peers.clone(),
        Arc::clone(store),
        Arc::<UnneededReplicas>::clone(unneeded_replicas),
    );
    let own_replicas = Arc::new(own_replicas);
    let parts = ExtraReplicaParts {
        blobs: Arc::clone(blobs),
        metadata: base.metadata.clone(),
        peers: base.peers.clone(),
        store: Arc::clone(store),
        own_replicas: Arc::clone(&own_replicas),
        extra_copies: Arc::clone(extra_copies),
        unneeded_replicas: Arc::clone(unneeded_replicas),
        gc_requests: base.gc_requests.clone(),
    };
    extra::start(parts, &base.workers);
    own_replicas
}

fn start_completion(config: &Config, base: &Base, attestations: Arc<Attestations>, queue: CompletionItems) {
    base.workers.start(Backfill::new(Arc::clone(&attestations)));
    let parts = CompletionParts {
        metadata: base.metadata.clone(),
        peers: base.peers.clone(),
        blobs: Arc::clone(&attestations.blobs),
        manifests: Arc::clone(&attestations.manifests),
        attestations,
        tasks: base.tasks.clone(),
        versions_kept: config.versions_kept,
    };
    completion::start(parts, queue, &base.workers);
}

fn manifests(base: &Base, blobs: &Arc<Blobs>, completion: &CompletionQueue) -> Arc<Manifests> {
    Arc::new(Manifests::new(ManifestParts {
        metadata: base.metadata.clone(),
        peers: base.peers.clone(),
        sources: Arc::clone(&base.sources),
        blobs: Arc::clone(blobs),
        proposals: base.proposals.clone(),
        completion: completion.clone(),
    }))
}

fn source_checks(base: &Base) -> SourceChecks {
    SourceChecks {
        metadata: base.metadata.clone(),
        sources: Arc::clone(&base.sources),
        proposals: base.proposals.clone(),
        work: upstream::Work::Request,
    }
}

fn tags(
    config: &Config,
    base: &Base,
    manifests: &Arc<Manifests>,
    completion: &CompletionQueue,
    lookups: &Lookups,
) -> Tags {
    Tags::new(TagParts {
        metadata: base.metadata.clone(),
        peers: base.peers.clone(),
        sources: Arc::clone(&base.sources),
        manifests: Arc::clone(manifests),
        lookups: lookups.clone(),
        source_checks: source_checks(base),
        policies: config.freshness.clone(),
        proposals: base.proposals.clone(),
        completion: completion.clone(),
        tasks: base.tasks.clone(),
    })
}

/// Starts the tasks that fetch desired images. They report the state of each image in the returned log.
fn start_desired(
    base: &Base,
    (blobs, bucket): (&Arc<Blobs>, Option<Arc<Bucket>>),
    manifests: &Arc<Manifests>,
    tags: &Arc<Tags>,
    completion: CompletionQueue,
) -> Arc<ImageStatusLog> {
    let status_log = Arc::new(ImageStatusLog::new(
        base.metadata.member().node.get(),
        base.metadata.boot_count(),
    ));
    let filler = Filler::new(FillerParts {
        tags: Arc::clone(tags),
        manifests: Arc::clone(manifests),
        completion,
        blobs: Arc::clone(blobs),
        sources: Arc::clone(&base.sources),
        proposals: base.proposals.clone(),
        tasks: base.tasks.clone(),
    });
    let parts = ObserverParts {
        metadata: base.metadata.clone(),
        peers: base.peers.clone(),
        blobs: Arc::clone(blobs),
        proposals: base.proposals.clone(),
        hosts: Arc::clone(&base.hosts),
        sources: Arc::clone(&base.sources),
        bucket,
        filler,
        status_log: Arc::clone(&status_log),
    };
    observer::start(parts, &base.workers);
    status_log
}
