# All that can be left out is left out.
crds: {install: false}
rbac: {create: false}
serviceAccount: {create: false, name: made-elsewhere}
networkPolicy: {enabled: false}
priorityClassQuota: {create: false}
proxy: {createNamespace: false, priorityClassName: "", serviceAccount: {create: false}}
registry: {replicas: 1, priorityClassName: "", pdb: {create: false}, serviceAccount: {create: false}}
webhook: {replicas: 1, priorityClassName: "", pdb: {create: false}, serviceAccount: {create: false}}
controllers: {replicas: 1, priorityClassName: "", pdb: {create: false}}
