---
# Source: kube-image-keeper/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: kuik-kube-image-keeper-config
  namespace: kuik-system
  labels:
    helm.sh/chart: kube-image-keeper-0.1.0
    app.kubernetes.io/name: kube-image-keeper
    app.kubernetes.io/instance: kuik
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: kube-image-keeper
data:
  cache-node.toml: |
    data_dir = "/var/lib/kuik"
    copies = 3
    allow_genesis = true
    tls = { ca = "/etc/kuik/tls/ca.crt", cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
    peers = [
      { ordinal = 0, grpc = "https://kuik-kube-image-keeper-registry-0.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5001", registry = "https://kuik-kube-image-keeper-registry-0.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5000", admin = "http://kuik-kube-image-keeper-registry-0.kuik-kube-image-keeper-registry-peers.kuik-system.svc:8080" },
      { ordinal = 1, grpc = "https://kuik-kube-image-keeper-registry-1.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5001", registry = "https://kuik-kube-image-keeper-registry-1.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5000", admin = "http://kuik-kube-image-keeper-registry-1.kuik-kube-image-keeper-registry-peers.kuik-system.svc:8080" },
      { ordinal = 2, grpc = "https://kuik-kube-image-keeper-registry-2.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5001", registry = "https://kuik-kube-image-keeper-registry-2.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5000", admin = "http://kuik-kube-image-keeper-registry-2.kuik-kube-image-keeper-registry-peers.kuik-system.svc:8080" },
    ]
    
    [listen]
    registry = "[::]:5000"
    grpc = "[::]:5001"
    admin = "[::]:8080"
    
    [access]
    enforce = true
    keys_dir = "/etc/kuik/kek"
    
    [storage]
    quota_bytes = 19327352832
    
    [freshness]
    default = "always"
  controller.toml: |
    admin = "[::]:8080"
    namespace = "kuik-system"
    fullname = "kuik-kube-image-keeper"
    cluster_domain = "cluster.local"
    proxy_namespace = "kuik-system-proxy"
    proxy_port = 7439
    expiry_delay_days = 30
    architectures = ["auto"]
    max_concurrent_reconciles = 3
    ignored_namespaces = ["kube-system","kuik-system","kuik-system-proxy"]
    restore = { enabled = true }
    nodes = [
      { ordinal = 0, grpc = "https://kuik-kube-image-keeper-registry-0.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5001" },
      { ordinal = 1, grpc = "https://kuik-kube-image-keeper-registry-1.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5001" },
      { ordinal = 2, grpc = "https://kuik-kube-image-keeper-registry-2.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5001" },
    ]
    
    [certificates]
    mode = "provided"
    tls = { ca = "/etc/kuik/tls/ca.crt", cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
  policy.toml: |
    ignored_namespaces = ["kube-system","kuik-system","kuik-system-proxy"]
    ignored_images = []
    accepted_images = []
    ignore_pull_policy_always = false
  webhook.toml: |
    listen = "[::]:9443"
    admin = "[::]:8080"
    namespace = "kuik-system"
    proxy_port = 7439
    replicas = 2
    policy_file = "/etc/kuik/config/policy.toml"
    serving = { cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
    tls = { ca = "/etc/kuik/tls/ca.crt", cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
    proxy = { namespace = "kuik-system-proxy", daemonset = "kuik-kube-image-keeper-proxy" }
    nodes = [
      { ordinal = 0, grpc = "https://kuik-kube-image-keeper-registry-0.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5001" },
      { ordinal = 1, grpc = "https://kuik-kube-image-keeper-registry-1.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5001" },
      { ordinal = 2, grpc = "https://kuik-kube-image-keeper-registry-2.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5001" },
    ]
---
# Source: kube-image-keeper/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: kuik-kube-image-keeper-config
  namespace: kuik-system-proxy
  labels:
    helm.sh/chart: kube-image-keeper-0.1.0
    app.kubernetes.io/name: kube-image-keeper
    app.kubernetes.io/instance: kuik
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: kube-image-keeper
data:
  proxy.toml: |
    listen = ["127.0.0.1:7439", "[::1]:7439"]
    admin = "[::]:7440"
    reuse_port = true
    check_socket = "/run/kuik/proxy.sock"
    limits = { drain_seconds = 305 }
    tls = { ca = "/etc/kuik/tls/ca.crt", cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
    nodes = [
      { ordinal = 0, registry = "https://kuik-kube-image-keeper-registry-0.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5000" },
      { ordinal = 1, registry = "https://kuik-kube-image-keeper-registry-1.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5000" },
      { ordinal = 2, registry = "https://kuik-kube-image-keeper-registry-2.kuik-kube-image-keeper-registry-peers.kuik-system.svc:5000" },
    ]
