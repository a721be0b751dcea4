apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: prefetches.kuik.enix.io
spec:
  group: kuik.enix.io
  names:
    categories:
    - kuik
    kind: Prefetch
    plural: prefetches
    singular: prefetch
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Status
      type: string
    - jsonPath: .status.ready
      name: Nodes
      type: string
    - jsonPath: .status.imageCount
      name: Images
      type: integer
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.lastRefresh
      name: Last refresh
      priority: 1
      type: date
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Images that nodes pull through the cache before a pod needs them.
        properties:
          spec:
            description: The images, and the nodes that should have them.
            properties:
              images:
                description: Images as pods name them, in the order in which they are pulled.
                items:
                  maxLength: 512
                  type: string
                maxItems: 100
                type: array
              maxDiskPercent:
                description: An image is not pulled if it would fill a node's disk beyond this percentage; 75 if absent.
                format: int64
                maximum: 95.0
                minimum: 1.0
                nullable: true
                type: integer
              nodeSelector:
                description: Selects nodes by their labels. If absent, all nodes with a proxy, except for tainted control plane nodes.
                nullable: true
                properties:
                  matchExpressions:
                    description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                    items:
                      description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                      properties:
                        key:
                          description: key is the label key that the selector applies to.
                          type: string
                        operator:
                          description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                          type: string
                        values:
                          description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                          items:
                            type: string
                          type: array
                      required:
                      - key
                      - operator
                      type: object
                    type: array
                  matchLabels:
                    additionalProperties:
                      type: string
                    description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                    type: object
                type: object
              nodesAtOnce:
                description: Number of nodes that pull at the same time. If absent, 5, or the number of finished nodes if that is higher.
                format: int64
                maximum: 100.0
                minimum: 1.0
                nullable: true
                type: integer
              paused:
                description: Stops all pulls. The images stay in the cache.
                nullable: true
                type: boolean
              refreshInterval:
                description: |-
                  How often the source registries are checked for moved tags, at least `30s`; `1h` if absent. With `0s`, nodes
                  keep the image that they have for a tag.
                nullable: true
                type: string
              workloads:
                description: Workloads whose images are also pulled; `{}` selects all workloads.
                nullable: true
                properties:
                  namespaces:
                    description: Namespaces of the workloads. If empty, all namespaces.
                    items:
                      type: string
                    type: array
                  selector:
                    description: Selects workloads by their own labels, not by those of their pods.
                    nullable: true
                    properties:
                      matchExpressions:
                        description: matchExpressions is a list of label selector requirements. The requirements are ANDed.
                        items:
                          description: A label selector requirement is a selector that contains values, a key, and an operator that relates the key and values.
                          properties:
                            key:
                              description: key is the label key that the selector applies to.
                              type: string
                            operator:
                              description: operator represents a key's relationship to a set of values. Valid operators are In, NotIn, Exists and DoesNotExist.
                              type: string
                            values:
                              description: values is an array of string values. If the operator is In or NotIn, the values array must be non-empty. If the operator is Exists or DoesNotExist, the values array must be empty. This array is replaced during a strategic merge patch.
                              items:
                                type: string
                              type: array
                          required:
                          - key
                          - operator
                          type: object
                        type: array
                      matchLabels:
                        additionalProperties:
                          type: string
                        description: matchLabels is a map of {key,value} pairs. A single {key,value} in the matchLabels map is equivalent to an element of matchExpressions, whose key field is "key", the operator is "In", and the values array contains only "value". The requirements are ANDed.
                        type: object
                    type: object
                type: object
            type: object
            x-kubernetes-validations:
            - message: name at least one image in images, or set workloads
              rule: has(self.images) && size(self.images) > 0 || has(self.workloads)
            - message: refreshInterval must be 0s or at least 30s, in units up to h
              rule: '!has(self.refreshInterval) || duration(self.refreshInterval) == duration(''0s'') || duration(self.refreshInterval) >= duration(''30s'')'
          status:
            description: Which nodes have which images.
            nullable: true
            properties:
              conditions:
                description: The condition of the type Ready.
                items:
                  description: Condition contains details for one aspect of the current state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: message is a human readable message indicating details about the transition. This may be an empty string.
                      type: string
                    observedGeneration:
                      description: observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              imageCount:
                description: Number of images.
                format: int64
                nullable: true
                type: integer
              images:
                description: The state of each image.
                items:
                  description: The state of one image on the selected nodes.
                  properties:
                    digest:
                      description: Digest that the cache serves for it, with its algorithm.
                      nullable: true
                      type: string
                    frozen:
                      description: Whether the tag is frozen at this digest.
                      type: boolean
                    image:
                      description: The image, as the specification or a workload names it.
                      type: string
                    missing:
                      description: Up to ten nodes that lack the image; nodes with a problem come first.
                      items:
                        description: Why a node lacks an image.
                        properties:
                          message:
                            description: The reason for people.
                            type: string
                          node:
                            description: Name of the node.
                            type: string
                          reason:
                            description: The reason in one word, such as `Pulling` or `NoRoom`.
                            type: string
                          since:
                            description: Since when this reason applies.
                            format: date-time
                            type: string
                        required:
                        - message
                        - node
                        - reason
                        - since
                        type: object
                      type: array
                    missingCount:
                      description: Number of nodes that lack the image.
                      format: int64
                      type: integer
                    nodes:
                      description: Number of nodes that have the image.
                      format: int64
                      type: integer
                    outdated:
                      description: Number of nodes that have an earlier image of the tag.
                      format: int64
                      type: integer
                    public:
                      description: Whether the image is public. Pods can then fall back to it also while the cache is down.
                      type: boolean
                    stale:
                      description: Whether the source registry has not confirmed this digest at the last check.
                      type: boolean
                  required:
                  - image
                  - missingCount
                  - nodes
                  - outdated
                  type: object
                type: array
              lastRefresh:
                description: When the tags were last checked at their source registries.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: The generation of the specification that this status describes.
                format: int64
                nullable: true
                type: integer
              phase:
                description: One of Ready, Pulling, Incomplete, Paused, InvalidSpec or Disabled.
                nullable: true
                type: string
              ready:
                description: Nodes that have all images, and selected nodes, such as `10/12`.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: Prefetch
        type: object
    served: true
    storage: true
    subresources:
      status: {}
