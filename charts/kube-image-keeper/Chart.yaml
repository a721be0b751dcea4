apiVersion: v2
name: kube-image-keeper
description: A highly available image cache - pods start even if their registry is down
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.24.0-0"
keywords:
  - registry
  - cache
  - image
  - mirror
  - pull-through
  - high-availability
annotations:
  artifacthub.io/category: storage
  artifacthub.io/license: Apache-2.0
  artifacthub.io/prerelease: "true"
  artifacthub.io/containsSecurityUpdates: "false"
  artifacthub.io/changes: |
    - kind: added
      description: A Recall stops kuik from supplying a malicious image
    - kind: added
      description: A startup taint holds pods back from a new node until they can pull through the cache
    - kind: added
      description: A pod that waits for an image gets an event with the progress
    - kind: changed
      description: In a full cache, images in use no longer evict each other
    - kind: changed
      description: Background work stays within a registry's rate limit
    - kind: fixed
      description: Pods are rewritten only if other admission webhooks and policies accept them
  artifacthub.io/crds: |
    - kind: CachedImage
      version: v1alpha1
      name: cachedimages.kuik.enix.io
      displayName: CachedImage
      description: An image that the cluster uses, and whether it is in the cache
    - kind: Repository
      version: v1alpha1
      name: repositories.kuik.enix.io
      displayName: Repository
      description: Settings and status that the cached images of one repository share
    - kind: Prefetch
      version: v1alpha1
      name: prefetches.kuik.enix.io
      displayName: Prefetch
      description: Images that nodes pull through the cache before a pod needs them
    - kind: Recall
      version: v1alpha1
      name: recalls.kuik.enix.io
      displayName: Recall
      description: Images that kuik supplies to nobody, such as malicious ones
  artifacthub.io/crdsExamples: |
    - apiVersion: kuik.enix.io/v1alpha1
      kind: CachedImage
      metadata:
        name: docker.io-library-nginx-1.27
      spec:
        sourceImage: nginx:1.27
        retain: true
    - apiVersion: kuik.enix.io/v1alpha1
      kind: Repository
      metadata:
        name: docker.io-library-nginx
      spec:
        name: docker.io/library/nginx
        updateInterval: 1h
    - apiVersion: kuik.enix.io/v1alpha1
      kind: Prefetch
      metadata:
        name: web
      spec:
        images: [nginx:1.27]
