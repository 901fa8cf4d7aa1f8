# NOT YET RUN. Follows docs/install.md under real kubelets with Milvus' official image, and upgrades while a machine
# is down.
name: kind (not yet run)

on:
  schedule:
    - cron: '43 4 * * 2'
  workflow_dispatch:

permissions:
  contents: read

jobs:
  package:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v6
      - run: scripts/package image chart
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist/roost*

  kind:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - name: Start three machines that have Roost's image
        run: |
          kind create cluster --wait 5m --config - <<'YAML'
          kind: Cluster
          apiVersion: kind.x-k8s.io/v1alpha4
          nodes: [{ role: control-plane }, { role: worker }, { role: worker }, { role: worker }]
          YAML
          kind load image-archive dist/roost-*-image-amd64.tar
      - name: Install Roost and Milvus
        working-directory: scripts/deploy/milvus
        run: |
          helm install roost ../../../dist/roost-*.tgz --values roost/values.yaml --set image.repository=roost
          helm repo add zilliztech https://zilliztech.github.io/milvus-helm/
          helm install milvus zilliztech/milvus --version 5.0.19 --values helm/values.yaml \
            --set minio.mode=standalone --wait --timeout 20m
          kubectl rollout status deployment/roost-rollout
      - name: An upgrade takes no pod while one is down, and ends afterwards
        run: |
          others() { kubectl get pods roost-1 roost-2 --output 'jsonpath={.items[*].metadata.uid}'; }
          before=$(others)
          machine=$(kubectl get pod roost-0 --output 'jsonpath={.spec.nodeName}')
          kubectl cordon "$machine"
          kubectl delete pod roost-0
          if helm upgrade roost dist/roost-*.tgz --reuse-values --set podLabels.new=template --wait --timeout 2m; then
            exit 1
          fi
          test "$(others)" = "$before"
          kubectl uncordon "$machine"
          kubectl rollout status deployment/roost-rollout
          test "$(others)" != "$before"
      - name: Run the guide's first search
        run: |
          kubectl port-forward service/roost-client 19530 &
          python3 -m venv venv && venv/bin/pip install 'pymilvus==2.6.*'
          sed -n '/^import os/,/^print/p' docs/install.md | sed s/roost-1/127.0.0.1/ >search.py
          password=$(kubectl get secret roost --output 'jsonpath={.data.root-password}' | base64 --decode)
          test "$(ROOT_PASSWORD=$password venv/bin/python search.py)" = '[1]'
          kubectl exec roost-0 -- roostctl backup now
      - if: failure()
        run: kubectl get pods --output wide && kubectl logs --prefix --tail 200 --selector app.kubernetes.io/instance=roost
