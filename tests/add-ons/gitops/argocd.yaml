apiVersion: argoproj.io/v1alpha1
kind: AppProject
metadata: {name: shop}
spec:
  sourceRepos: ["*"]
  destinations: [{server: "*", namespace: argocd-shop}]
---
apiVersion: argoproj.io/v1alpha1
kind: ApplicationSet
metadata: {name: shop}
spec:
  generators: [{list: {elements: [{name: shop}]}}]
  preservedFields: {annotations: [argocd.argoproj.io/skip-reconcile]}
  template:
    metadata: {name: "{{name}}"}
    spec:
      project: shop
      source: {repoURL: REPOSITORY, targetRevision: main, path: "{{name}}"}
      destination: {server: "https://kubernetes.default.svc", namespace: argocd-shop}
      syncPolicy: {automated: {prune: true, selfHeal: true}}
