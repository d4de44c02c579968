apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [masters.yaml, exporter.yaml, cronjob.yaml]
images:
  # Where you have pushed the image of the Dockerfile.
  - {name: quorlock, newName: registry.example/quorlock, newTag: "1"}
