apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusters.sixfold.io
  annotations: {{- include "sixfold.kept" . | nindent 4 }}
spec:
  group: sixfold.io
  scope: Namespaced
  names: {kind: Cluster, plural: clusters, singular: cluster, shortNames: [sfc], categories: [sixfold]}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
        scale: {specReplicasPath: .spec.instances, statusReplicasPath: .status.instances, labelSelectorPath: .status.selector}
      additionalPrinterColumns:
        - {name: Engine, type: string, jsonPath: .status.engine}
        - {name: Instances, type: integer, jsonPath: .spec.instances}
        - {name: Ready, type: integer, jsonPath: .status.readyInstances}
        - {name: Writer, type: string, jsonPath: .status.writer}
        - {name: Status, type: string, jsonPath: .status.state}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Message, type: string, jsonPath: .status.message, priority: 1}
      schema:
        openAPIV3Schema:
          description: A database with one writer and up to 15 replicas on shared storage.
          type: object
          x-kubernetes-validations:
            - rule: size(self.metadata.name) <= 40 && self.metadata.name.matches('^[a-z](-?[a-z0-9])*$')
              message: the name must begin with a letter, and have at most 40 lower-case letters, digits and single hyphens
          properties:
            spec:
              type: object
              default: {}
              x-kubernetes-validations:
                - rule: "!has(self.source) || !has(self.source.__import__) || has(self.user)"
                  message: an import needs spec.user, the account that becomes an administrator with the password in this cluster's Secret
              properties:
                engine:
                  description: postgresql (the default) or mysql, which runs MariaDB unless the version is 8.4 or 9.7. A copy has its source's engine.
                  type: string
                  enum: [postgresql, postgres, mysql, mariadb]
                version:
                  description: The major version. By default the newest that the image has when the cluster is created. Raising it needs `upgrade`. MySQL 8.4 and 9.7 run only when they are named here and were added to the image, and cannot be upgraded.
                  x-kubernetes-preserve-unknown-fields: true
                instances:
                  description: The writer and its replicas.
                  type: integer
                  minimum: 1
                  maximum: 16
                  default: 1
                resources:
                  description: Of each instance. From 1Gi on, the memory request sizes the server's buffers and connections.
                  {{- include "sixfold.schema.resources" . | nindent 18 }}
                cacheSize:
                  description: Target size of each instance's page cache on its node's disk. By default 8Gi, or four times its memory if that is more. If given, it is requested from the node, plus 2Gi.
                  x-kubernetes-int-or-string: true
                parameters:
                  description: The server's settings. Instances restart one by one for those that need it.
                  type: object
                  maxProperties: 500
                  additionalProperties: {x-kubernetes-preserve-unknown-fields: true}
                instanceParameters:
                  description: Settings of single instances, which override `parameters`. Each key is the number at the end of an instance's name, such as "3".
                  type: object
                  maxProperties: 32
                  additionalProperties:
                    type: object
                    maxProperties: 500
                    additionalProperties: {x-kubernetes-preserve-unknown-fields: true}
                user:
                  description: The administrator in the Secret NAME-app. By default postgres or root, or the source's. Fixed at creation.
                  type: string
                  minLength: 1
                  maxLength: 63
                database:
                  description: The database in that Secret. By default app, or the source's. Fixed at creation.
                  type: string
                  minLength: 1
                  maxLength: 63
                passwordSecret:
                  description: That user's password. By default one is generated.
                  {{- include "sixfold.schema.secretKey" "password" | nindent 18 }}
                serverCertificateSecret:
                  description: A Secret with the tls.crt and tls.key that clients get. By default one is issued for the Services' names.
                  {{- include "sixfold.schema.secretName" . | nindent 18 }}
                autoPause:
                  description: Remove the instances' pods after so long without a client, such as 10m, until the next one connects. A bare number is seconds.
                  x-kubernetes-int-or-string: true
                stopped:
                  description: Remove all pods, and keep the data.
                  type: boolean
                writeForwarding:
                  description: Let replicas accept writes and forward them to the writer. PostgreSQL only.
                  type: boolean
                pooler:
                  description: Adds the Services NAME-pooled-writer and NAME-pooled-reader, on which clients share server connections. {} takes the defaults. PostgreSQL only.
                  type: object
                  properties:
                    connections:
                      description: Server connections of each. By default 90% of what max_connections allows.
                      type: integer
                      minimum: 1
                      maximum: 262143
                roles:
                  description: Roles that are created and kept as they are given here. An attribute that is left out has the default of CREATE ROLE. PostgreSQL only.
                  {{- include "sixfold.schema.declared" . | nindent 18 }}
                      {{- range list "login" "superuser" "createdb" "createrole" "replication" "bypassrls" "inherit" }}
                      {{ . }}: {type: boolean}
                      {{- end }}
                      connectionLimit: {type: integer, minimum: -1, maximum: 2147483647}
                      validUntil: {type: string, maxLength: 64, description: "When its password expires, such as 2030-01-01T00:00:00Z."}
                      inRoles:
                        description: Exactly the roles that it is a member of. Without the list, memberships are left alone.
                        type: array
                        maxItems: 200
                        items: {type: string}
                      passwordSecret:
                        description: Without it, the password is left alone.
                        {{- include "sixfold.schema.secretKey" "password" | nindent 24 }}
                databases:
                  description: Databases that are created and kept as they are given here. PostgreSQL only.
                  {{- include "sixfold.schema.declared" . | nindent 18 }}
                      owner: {type: string}
                      encoding: {type: string, description: Fixed at creation.}
                      locale: {type: string, description: Fixed at creation.}
                      extensions:
                        {{- include "sixfold.schema.declared" . | nindent 24 }}
                            version: {type: string}
                            schema: {type: string}
                hba:
                  description: Lines of pg_hba.conf, before the default that asks for a password. They must admit the Secret's user from the operator's pods.
                  type: array
                  maxItems: 200
                  items: {type: string}
                upgrade:
                  description: How the data gets a later `version`. The image must have both.
                  type: object
                  required: [method]
                  properties:
                    method: {type: string, enum: [InPlace, BlueGreen]}
                    switchover: {type: boolean, description: "For BlueGreen: let green take over once it has caught up."}
                    ignore:
                      description: Checks that only warn.
                      type: array
                      items: {type: string, enum: [collations, extensions, space, identities]}
                snapshots:
                  description: Creates Snapshot resources on a schedule. Removing a schedule keeps its snapshots.
                  type: array
                  maxItems: 8
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    type: object
                    required: [name, schedule, keep]
                    properties:
                      name: {{- include "sixfold.schema.clusterName" . | nindent 24 }}
                      schedule: {type: string, maxLength: 200, description: "As in a CronJob, in UTC, such as 30 2 * * * or @weekly."}
                      keep: {type: integer, minimum: 1, maximum: 100, description: Older snapshots of this schedule are deleted.}
                backupRetention:
                  description: How far back any moment can be restored, such as 30d. By default the chart's backup.retention.
                  x-kubernetes-int-or-string: true
                deletionPolicy:
                  description: Whether deleting this resource deletes the data. The backup stays in either case.
                  type: string
                  enum: [Retain, Delete]
                  default: Retain
                source:
                  description: Where the data comes from. Without it, the cluster starts empty, unless its name has a backup.
                  type: object
                  x-kubernetes-validations:
                    - rule: "size([has(self.clone), has(self.restore), has(self.__import__)].filter(given, given)) in [1, has(self.existingBackup) ? 0 : 1]"
                      message: give exactly one of clone, restore and import, or only existingBackup
                  properties:
                    existingBackup:
                      description: What a new cluster does if its name has a backup, as after the installation was lost. Restore comes before the other sources. By default the cluster is refused.
                      type: string
                      enum: [Restore, Ignore]
                    installation:
                      description: The id of the installation whose backup is restored. By default this one, or else the last one that had the cluster.
                      type: string
                      pattern: "^[0-9a-f]{32}$"
                    clone:
                      description: A copy-on-write copy of a cluster in this namespace, as it is now.
                      type: object
                      required: [cluster]
                      properties:
                        cluster: {{- include "sixfold.schema.clusterName" . | nindent 26 }}
                    restore:
                      description: From the backup of a cluster in this namespace, which may have been deleted. By default its latest moment.
                      type: object
                      required: [cluster]
                      x-kubernetes-validations:
                        - rule: "!(has(self.time) && has(self.snapshot))"
                          message: give a time or a snapshot, not both
                      properties:
                        cluster: {{- include "sixfold.schema.clusterName" . | nindent 26 }}
                        time: {type: string, maxLength: 64, description: "With a time zone, such as 2026-03-01T14:02:30Z."}
                        snapshot: {type: string, maxLength: 64, description: The name of a Snapshot.}
                    import:
                      description: Copies a running PostgreSQL or MariaDB server, and follows it until cutover is set.
                      type: object
                      required: [uriSecret]
                      properties:
                        uriSecret: {{- include "sixfold.schema.secretKey" "uri" | nindent 26 }}
                        cutover: {type: boolean, description: Finish the import. Stop the source's clients first.}
                        logical: {type: boolean, description: "Copy PostgreSQL by logical replication, into `version`. That needs no superuser."}
                        ignore:
                          description: Checks that only warn.
                          type: array
                          maxItems: 5
                          items: {type: string, enum: [collations, extensions, space, identities, ddl]}
                routers:
                  description: The pods behind the Services. By default two, or one for a single instance.
                  type: integer
                  minimum: 1
                  maximum: 16
                routerResources: {{- include "sixfold.schema.resources" . | nindent 18 }}
                service:
                  description: Applies to NAME-rw, NAME-ro and custom endpoints.
                  type: object
                  properties:
                    type: {type: string, enum: [ClusterIP, NodePort, LoadBalancer]}
                    annotations: {type: object, additionalProperties: {type: string}}
                allowFrom:
                  description: Who may connect, as the peers of a NetworkPolicy. By default everybody.
                  type: array
                  maxItems: 100
                  items:
                    type: object
                    properties:
                      podSelector: {{- include "sixfold.schema.labelSelector" . | nindent 24 }}
                      namespaceSelector: {{- include "sixfold.schema.labelSelector" . | nindent 24 }}
                      ipBlock:
                        type: object
                        properties:
                          cidr: {type: string}
                          except: {type: array, items: {type: string}}
                scheduling:
                  description: As in a pod's spec, for instances and routers.
                  type: object
                  properties:
                    nodeSelector: {type: object, additionalProperties: {type: string}}
                    priorityClassName: {type: string}
                    tolerations:
                      type: array
                      items:
                        type: object
                        properties:
                          key: {type: string}
                          operator: {type: string}
                          value: {type: string}
                          effect: {type: string}
                          tolerationSeconds: {type: integer}
            status:
              type: object
              # Without a status, Helm and Flux would take a new resource for finished.
              default: {observedGeneration: -1}
              properties:
                {{- include "sixfold.schema.conditions" . | nindent 16 }}
                state: {type: string, description: The reason of the condition that matters most.}
                message: {type: string}
                identifier: {type: string, description: Its name for the sixfold command and the RDS API.}
                volume: {type: string}
                engine: {type: string}
                instances: {type: integer}
                readyInstances: {type: integer}
                writer: {type: string}
                selector: {type: string}
                members:
                  type: array
                  items:
                    type: object
                    properties:
                      pod: {type: string}
                      role: {type: string}
                      state: {type: string}
                      zone: {type: string}
