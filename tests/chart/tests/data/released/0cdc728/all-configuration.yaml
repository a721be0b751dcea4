---
# Source: kube-image-keeper/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: kuik-config
  namespace: kuik-system
  labels:
    helm.sh/chart: kube-image-keeper-0.1.0
    app.kubernetes.io/name: kube-image-keeper
    app.kubernetes.io/instance: kuik
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: kube-image-keeper
    team: platform
data:
  cache-node.toml: |
    data_dir = "/var/lib/kuik"
    copies = 3
    allow_genesis = true
    tls = { ca = "/etc/kuik/tls/ca.crt", cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
    peers = [
      { ordinal = 0, grpc = "https://kuik-registry-0.kuik-registry-peers.kuik-system.svc:5001", registry = "https://kuik-registry-0.kuik-registry-peers.kuik-system.svc:5000", admin = "http://kuik-registry-0.kuik-registry-peers.kuik-system.svc:8080" },
      { ordinal = 1, grpc = "https://kuik-registry-1.kuik-registry-peers.kuik-system.svc:5001", registry = "https://kuik-registry-1.kuik-registry-peers.kuik-system.svc:5000", admin = "http://kuik-registry-1.kuik-registry-peers.kuik-system.svc:8080" },
      { ordinal = 2, grpc = "https://kuik-registry-2.kuik-registry-peers.kuik-system.svc:5001", registry = "https://kuik-registry-2.kuik-registry-peers.kuik-system.svc:5000", admin = "http://kuik-registry-2.kuik-registry-peers.kuik-system.svc:8080" },
      { ordinal = 3, grpc = "https://kuik-registry-3.kuik-registry-peers.kuik-system.svc:5001", registry = "https://kuik-registry-3.kuik-registry-peers.kuik-system.svc:5000", admin = "http://kuik-registry-3.kuik-registry-peers.kuik-system.svc:8080" },
      { ordinal = 4, grpc = "https://kuik-registry-4.kuik-registry-peers.kuik-system.svc:5001", registry = "https://kuik-registry-4.kuik-registry-peers.kuik-system.svc:5000", admin = "http://kuik-registry-4.kuik-registry-peers.kuik-system.svc:8080" },
    ]
    
    [listen]
    registry = "0.0.0.0:5000"
    grpc = "0.0.0.0:5001"
    admin = "0.0.0.0:8080"
    
    [access]
    enforce = true
    keys_dir = "/etc/kuik/kek"
    
    [storage]
    quota_bytes = 21474836480
    
    [freshness]
    default = "after: 10m"
    
    [[freshness.rules]]
    pattern = "docker.io/library/*:1.*"
    policy = "never"
    
    [upstream]
    credentials_file = "/etc/kuik/credentials/config.json"
    
    [upstream.hosts."docker.io"]
    realms = ["login.corp"]
    url = "https://mirror.corp/"
    
    [upstream.hosts."ghcr.io"]
    insecure = true
    
    [upstream.hosts."plain.corp"]
    insecure = true
    url = "http://plain.corp"
    
    [upstream.hosts."registry.corp:5000"]
    insecure = true
  controller.toml: |
    admin = "0.0.0.0:8080"
    namespace = "kuik-system"
    fullname = "kuik"
    cluster_domain = "cluster.local"
    proxy_namespace = "kuik-system-proxy"
    proxy_port = 7439
    expiry_delay_days = 30
    architectures = ["amd64","linux/arm64/v8"]
    max_concurrent_reconciles = 3
    ignored_namespaces = ["kube-system","kuik-system","kuik-system-proxy"]
    restore = { enabled = true }
    nodes = [
      { ordinal = 0, grpc = "https://kuik-registry-0.kuik-registry-peers.kuik-system.svc:5001" },
      { ordinal = 1, grpc = "https://kuik-registry-1.kuik-registry-peers.kuik-system.svc:5001" },
      { ordinal = 2, grpc = "https://kuik-registry-2.kuik-registry-peers.kuik-system.svc:5001" },
      { ordinal = 3, grpc = "https://kuik-registry-3.kuik-registry-peers.kuik-system.svc:5001" },
      { ordinal = 4, grpc = "https://kuik-registry-4.kuik-registry-peers.kuik-system.svc:5001" },
    ]
    
    [certificates]
    mode = "self"
  policy.toml: |
    ignored_namespaces = ["kube-system","kuik-system","kuik-system-proxy"]
    ignored_images = []
    accepted_images = []
    ignore_pull_policy_always = false
    skip_owners = ["example.org/Database"]
    skip_labels = ["example.org/role"]
  webhook.toml: |
    listen = "0.0.0.0:9443"
    admin = "0.0.0.0:8080"
    namespace = "kuik-system"
    proxy_port = 7439
    replicas = 2
    policy_file = "/etc/kuik/config/policy.toml"
    serving = { cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
    tls = { ca = "/etc/kuik/tls/ca.crt", cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
    proxy = { namespace = "kuik-system-proxy", daemonset = "kuik-proxy" }
    nodes = [
      { ordinal = 0, grpc = "https://kuik-registry-0.kuik-registry-peers.kuik-system.svc:5001" },
      { ordinal = 1, grpc = "https://kuik-registry-1.kuik-registry-peers.kuik-system.svc:5001" },
      { ordinal = 2, grpc = "https://kuik-registry-2.kuik-registry-peers.kuik-system.svc:5001" },
      { ordinal = 3, grpc = "https://kuik-registry-3.kuik-registry-peers.kuik-system.svc:5001" },
      { ordinal = 4, grpc = "https://kuik-registry-4.kuik-registry-peers.kuik-system.svc:5001" },
    ]
---
# Source: kube-image-keeper/templates/configmap.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: kuik-config
  namespace: kuik-system-proxy
  labels:
    helm.sh/chart: kube-image-keeper-0.1.0
    app.kubernetes.io/name: kube-image-keeper
    app.kubernetes.io/instance: kuik
    app.kubernetes.io/version: "0.1.0"
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/part-of: kube-image-keeper
    team: platform
data:
  proxy.toml: |
    listen = ["127.0.0.1:7439", "[::1]:7439"]
    admin = "0.0.0.0:7440"
    reuse_port = true
    check_socket = "/run/kuik/proxy.sock"
    limits = { drain_seconds = 305 }
    tls = { ca = "/etc/kuik/tls/ca.crt", cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
    nodes = [
      { ordinal = 0, registry = "https://kuik-registry-0.kuik-registry-peers.kuik-system.svc:5000" },
      { ordinal = 1, registry = "https://kuik-registry-1.kuik-registry-peers.kuik-system.svc:5000" },
      { ordinal = 2, registry = "https://kuik-registry-2.kuik-registry-peers.kuik-system.svc:5000" },
      { ordinal = 3, registry = "https://kuik-registry-3.kuik-registry-peers.kuik-system.svc:5000" },
      { ordinal = 4, registry = "https://kuik-registry-4.kuik-registry-peers.kuik-system.svc:5000" },
    ]
    
    [upstream.hosts."docker.io"]
    realms = ["login.corp"]
    url = "https://mirror.corp/"
    
    [upstream.hosts."ghcr.io"]
    insecure = true
    
    [upstream.hosts."plain.corp"]
    insecure = true
    url = "http://plain.corp"
    
    [upstream.hosts."registry.corp:5000"]
    insecure = true
