# OpenShift, rendered by a GitOps tool that does not tell Helm which APIs the cluster has.
openshift: true
registry: {persistence: {enabled: true}}
webhook: {hostNetwork: true}
cleanup: {enabled: true}
tests: {enabled: true}
registryUI: {enabled: true}
