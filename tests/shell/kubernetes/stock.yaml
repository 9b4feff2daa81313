# A stock PostgreSQL server to import.
apiVersion: v1
kind: Namespace
metadata: {name: stock}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: stock, namespace: stock}
---
apiVersion: v1
kind: Pod
metadata: {name: stock, namespace: stock}
spec:
  serviceAccountName: stock
  terminationGracePeriodSeconds: 0
  containers:
    - name: server
      image: localhost/sixfold:VERSION
      env: [{name: PGDATA, value: /tmp/data}]
      workingDir: /usr/lib/postgresql/17/bin
      command:
        - sh
        - -ec
        - |
          ./initdb --username postgres --no-sync
          echo host all,replication all all trust > $PGDATA/pg_hba.conf
          exec ./postgres -h '*' -k /tmp
