apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata: {name: shop}
spec: {url: REPOSITORY, ref: {branch: main}, interval: 1m}
---
apiVersion: kustomize.toolkit.fluxcd.io/v1
kind: Kustomization
metadata: {name: shop}
spec:
  sourceRef: {kind: GitRepository, name: shop}
  path: ./shop
  targetNamespace: flux-shop
  interval: 10m
  retryInterval: 10s
  timeout: 3m
  prune: true
  wait: true
---
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: blog}
spec:
  chart:
    spec: {chart: ./chart, sourceRef: {kind: GitRepository, name: shop}}
  targetNamespace: flux-blog
  interval: 10m
  # The webhook of another add-on can be unavailable for a moment.
  install: {createNamespace: true, strategy: {name: RetryOnFailure, retryInterval: 10s}}
  upgrade: {strategy: {name: RetryOnFailure, retryInterval: 10s}}
  driftDetection: {mode: enabled}
  values: {title: Blog}
