//! The template of prefetch pods, and the configuration that turns prefetching on.

use serde_json::json;

use crate::chart;

const NAME: &str = "kuik-kube-image-keeper-prefetch";
const CLASS: &str = "kuik-kube-image-keeper-prefetch-low";

#[test]
#[ignore = "needs Helm"]
fn prefetch_pods_need_no_rights_and_give_way_to_other_pods() {
    // As after `helm upgrade --reuse-values` from a chart without these values.
    let without_defaults = "prefetch.nodesAtOnce=null,prefetch.tolerations=null,prefetch.resources=null";
    let objects = chart()
        .set("prefetch.enabled=true,image.pullPolicy=Always")
        .set(without_defaults)
        .render();
    let pod = &objects.get("PodTemplate", NAME)["template"]["spec"];
    assert_eq!(
        (
            &pod["automountServiceAccountToken"],
            &pod["securityContext"]["runAsNonRoot"]
        ),
        (&json!(false), &json!(true))
    );
    assert_eq!(pod["tolerations"], json!([{"operator": "Exists"}]));
    assert_eq!(pod["containers"][0]["imagePullPolicy"], "IfNotPresent");
    assert_eq!(
        (&pod["priorityClassName"], &objects.get("PriorityClass", CLASS)["value"]),
        (&json!(CLASS), &json!(-11))
    );
    assert!(
        objects
            .configuration_text("controller.toml")
            .contains("prefetch = { nodes_at_once = 20 }")
    );

    let with_peers = chart().set("prefetch.enabled=true,peers.enabled=true").render();
    assert!(
        with_peers
            .configuration_text("controller.toml")
            .contains("nodes_at_once = 300 ")
    );

    let own_class = chart()
        .set("prefetch.enabled=true,prefetch.priorityClassName=low")
        .render();
    assert_eq!(
        own_class.get("PodTemplate", NAME)["template"]["spec"]["priorityClassName"],
        "low"
    );
    assert_eq!(own_class.of("PriorityClass").count(), 0);
}
