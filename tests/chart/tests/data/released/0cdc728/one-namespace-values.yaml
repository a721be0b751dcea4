# The proxies where everything else is, as in kube-image-keeper v1. The release's name must be kuik, its namespace kuik-system.
proxy:
  namespaceOverride: kuik-system
registry:
  persistence: {enabled: false}
