use super::*;

fn updated(interval: &str, filters: &[&str], hours: i64) -> Option<Vec<String>> {
    updated_after(None, interval, filters, hours)
}

fn updated_after(last_update: Option<Time>, interval: &str, filters: &[&str], hours: i64) -> Option<Vec<String>> {
    let mut cluster = Cluster::new()
        .image("a", "nginx:1")
        .image("b", "nginx:2")
        .image("c", "redis:1");
    let spec = RepositorySpec {
        name: "docker.io/library/nginx".to_owned(),
        update_interval: Some(interval.to_owned()),
        update_filters: filters.iter().map(|filter| (*filter).to_owned()).collect(),
        ..RepositorySpec::default()
    };
    let mut object = Repository::new("r", spec);
    object.metadata.creation_timestamp = Some(Time(now()));
    object.status.get_or_insert_default().last_update = last_update;
    cluster
        .0
        .apply(Change::Repository(WatchEvent::Changed("r".to_owned(), object)));
    let actions = plan_all(&cluster.0, &policy(), now() + hours.hours()).actions;
    actions.into_iter().find_map(|action| match action {
        Action::Update { images, .. } => Some(images),
        _ => None,
    })
}

#[test]
fn images_are_checked_after_the_update_interval() {
    assert_eq!(updated("2h", &[], 1), None);
    let both = ["docker.io/library/nginx:1", "docker.io/library/nginx:2"];
    assert_eq!(updated("2h", &[], 2).unwrap(), both);
}

#[test]
fn update_that_a_wrong_clock_has_recorded_in_the_future_delays_no_check() {
    assert!(updated_after(Some(Time(now() + 1000.hours())), "2h", &[], 0).is_some());
}

#[test]
fn filters_match_any_part_of_the_image_as_written() {
    assert_eq!(updated("1h", &[":2", "zzz"], 1).unwrap(), ["docker.io/library/nginx:2"]);
    assert_eq!(updated("1h", &["^redis"], 1).unwrap(), Vec::<String>::new());
    assert_eq!(
        updated("1h", &[":2", "("], 1),
        None,
        "invalid settings are not applied in part"
    );
}

#[test]
fn invalid_interval_causes_no_checks() {
    for interval in ["0s", "-1h", "daily"] {
        assert_eq!(updated(interval, &[], 1000), None, "{interval}");
    }
}
