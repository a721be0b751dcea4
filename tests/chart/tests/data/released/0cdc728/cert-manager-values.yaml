certificates:
  mode: certManager
  issuerRef: {kind: ClusterIssuer, name: corp}
