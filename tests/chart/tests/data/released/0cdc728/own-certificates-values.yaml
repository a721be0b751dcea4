certificates:
  mode: existing
  caBundle: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0t
  existingSecrets: {registry: cache-nodes, proxy: proxies, webhook: webhook, controllers: controllers}
