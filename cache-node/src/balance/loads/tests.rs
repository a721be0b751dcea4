use super::*;

const SIZE_BYTES: u64 = 100;

fn reports(readers: &[u32]) -> Vec<(Ordinal, Report)> {
    let report = |&n_readers| Report {
        n_readers,
        spare_bytes: SIZE_BYTES,
    };
    (1..).zip(readers.iter().map(report)).collect()
}

/// Returns the view of node 0, if the nodes from 1 on have these readers.
fn loads(readers: &[u32]) -> Loads {
    let mut loads = Loads::default();
    loads.update(reports(readers));
    loads
}

fn cached(blob: u8) -> Read {
    Read {
        digest: Digest::sha256(&[blob]),
        size_bytes: SIZE_BYTES,
        alternatives: (1..6).collect(),
        replica_nodes: vec![0, 1, 2],
        is_replicated: true,
    }
}

fn downloading(blob: u8) -> Read {
    Read {
        is_replicated: false,
        ..cached(blob)
    }
}

/// Returns how many of these simultaneous readers each node gets.
fn assign(loads: &mut Loads, reads: impl IntoIterator<Item = Read>) -> [u32; 6] {
    let mut readers = [0; 6];
    for read in reads {
        let node = loads.assign(&read);
        if node.is_none() {
            loads.begin(Some(&read.digest));
        }
        readers[node.unwrap_or(0) as usize] += 1;
    }
    readers
}

#[test]
fn popular_blob_spreads_evenly_and_a_less_popular_one_stays_on_its_replicas() {
    assert_eq!(assign(&mut loads(&[0; 2]), vec![cached(0); 36]), [12, 12, 12, 0, 0, 0]);
    assert_eq!(assign(&mut loads(&[0; 5]), vec![cached(0); 36]), [6; 6]);
    assert_eq!(assign(&mut loads(&[0; 5]), vec![cached(0); 9]), [3, 3, 3, 0, 0, 0]);
}

#[test]
fn lone_pull_and_lone_downloads_are_never_redirected() {
    assert_eq!(assign(&mut loads(&[0; 5]), (0..4).map(cached))[0], 4);
    assert_eq!(assign(&mut loads(&[0; 5]), (0..99).map(downloading))[0], 99);
}

#[test]
fn quiet_blobs_use_only_the_replicas() {
    assert_eq!(assign(&mut loads(&[0; 5]), (0..99).map(cached)), [33, 33, 33, 0, 0, 0]);
}

#[test]
fn copies_of_a_download_count_as_readers_of_its_owner() {
    assert_eq!(assign(&mut loads(&[0; 2]), vec![downloading(0); 8]), [2, 3, 3, 0, 0, 0]);
}

#[test]
fn slow_node_gets_fewer_readers_and_a_silent_one_gets_none() {
    let mut loads = loads(&[0, 9]);
    assert_eq!(assign(&mut loads, vec![cached(0); 21]), [10, 10, 1, 0, 0, 0]);
    loads.update(reports(&[10]));
    assert_eq!(assign(&mut loads, vec![cached(0); 20]), [10, 10, 0, 0, 0, 0]);
}

#[test]
fn node_gets_no_more_extra_replicas_than_it_has_space_for() {
    let mut loads = loads(&[0; 3]);
    assert_eq!(assign(&mut loads, vec![cached(0); 36])[3], 9);
    assert_eq!(assign(&mut loads, vec![cached(1); 36])[3], 0);
}

#[test]
fn readers_on_their_way_count_until_the_second_report() {
    let mut loads = loads(&[0; 2]);
    assign(&mut loads, vec![cached(0); 18]);
    loads.update(reports(&[0, 0]));
    assert_eq!(assign(&mut loads, vec![cached(0); 3]), [1, 1, 1, 0, 0, 0]);
    loads.update(reports(&[0, 0]));
    assert_eq!(assign(&mut loads, vec![cached(0); 4]), [0, 2, 2, 0, 0, 0]);
    (0..7).for_each(|_| loads.end(Some(&cached(0).digest)));
    assert!(loads.blobs.is_empty());
}
