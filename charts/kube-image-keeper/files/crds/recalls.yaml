apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: recalls.kuik.enix.io
spec:
  group: kuik.enix.io
  names:
    categories:
    - kuik
    kind: Recall
    plural: recalls
    singular: recall
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Applied")].status
      name: Applied
      type: string
    - jsonPath: .spec.reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.conditions[?(@.type=="Applied")].message
      name: Message
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Images that kuik supplies to nobody, such as malicious ones.
        properties:
          spec:
            description: The images, and why they are recalled.
            properties:
              images:
                description: Each image is `DIGEST` or `NAME@DIGEST`. The digest is recalled under all names, with all its platforms.
                items:
                  maxLength: 512
                  pattern: ^([^@\s]+@)?(sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})$
                  type: string
                maxItems: 1000
                minItems: 1
                type: array
              reason:
                description: Why the images are recalled. Every client that requests one of them gets this text in its error.
                maxLength: 200
                minLength: 1
                type: string
            required:
            - images
            - reason
            type: object
          status:
            description: Whether the recall is applied.
            nullable: true
            properties:
              conditions:
                description: The condition Applied, which is true once the cache nodes have recorded the recall and new proxies start with it.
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
              indexes:
                default: []
                description: The platforms of the recalled indexes. They are kept here, because a new cache may find an index in no registry.
                items:
                  description: The digests of an index and of the manifests that it lists.
                  properties:
                    digest:
                      description: The digest of the index.
                      type: string
                    platforms:
                      description: The digests of its platforms.
                      items:
                        type: string
                      type: array
                  required:
                  - digest
                  - platforms
                  type: object
                type: array
            type: object
        required:
        - spec
        title: Recall
        type: object
    served: true
    storage: true
    subresources:
      status: {}
