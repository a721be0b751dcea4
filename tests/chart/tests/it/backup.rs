//! Tests of the scheduled backups.

use serde_json::{Value, json};

use super::chart;

fn claim(cron_job: &Value) -> &Value {
    let volumes = &cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["volumes"];
    let claims = volumes
        .as_array()
        .unwrap()
        .iter()
        .map(|volume| &volume["persistentVolumeClaim"]);
    claims.into_iter().find(|claim| claim.is_object()).unwrap()
}

#[test]
#[ignore = "needs Helm"]
fn backups_are_scheduled_if_the_values_say_so_and_restored_only_by_hand() {
    let chart = chart();
    assert_eq!(chart.render().of("CronJob").count(), 0);
    let chart = chart.set("registry.backup.schedule=0 3 * * *");
    let objects = chart.render();
    let own = "kuik-kube-image-keeper-backup";
    for (name, is_suspended) in [(own.to_owned(), false), (format!("{own}-restore"), true)] {
        let job = objects.get("CronJob", &name);
        assert_eq!(job["spec"]["suspend"], is_suspended, "{name}");
        assert_eq!(*claim(job), json!({"claimName": own}));
    }
    objects.get("PersistentVolumeClaim", own);
    assert_eq!(objects.of("Job").count(), 1, "the first backup, at once");

    let objects = chart.set("registry.backup.existingClaim=nfs").render();
    assert_eq!(objects.of("PersistentVolumeClaim").count(), 0);
    assert!(
        objects
            .of("CronJob")
            .all(|job| *claim(job) == json!({"claimName": "nfs"}))
    );
}

#[test]
#[ignore = "needs Helm"]
fn schedule_that_cron_does_not_understand_is_refused() {
    let chart = chart();
    let set = |schedule: &str| {
        chart
            .clone()
            .set(&format!("registry.backup.schedule={schedule}"))
            .text()
    };
    assert!(set("daily").is_err() && set("0 3 * *").is_err());
    assert!(set("@daily").is_ok());
}
