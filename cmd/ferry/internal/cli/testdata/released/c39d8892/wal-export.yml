vhosts:
  - name: safe
  - name: store
    default-queue-type: quorum

policies:
  - name: abandoned
    vhost: store
    pattern: ^abandoned
    apply-to: queues
    definition:
      failure-limit: 1
  - name: crowded
    vhost: store
    pattern: ^crowded
    apply-to: queues
    definition:
      fair: true
  - name: hourly
    vhost: store
    pattern: ^hourly
    apply-to: queues
    definition:
      dispatch-rate: 1/h
  - name: keep
    vhost: store
    pattern: ^jobs
    apply-to: queues
    definition:
      dead-letter-exchange: failures
  - name: keeping
    vhost: store
    pattern: ^keeping
    apply-to: queues
    definition:
      keep-rejected: true
      max-length: 1
  - name: payments
    vhost: safe
    pattern: ^payments
    apply-to: queues
    definition:
      dedup-capacity: 100
      dedup-window: 168h
      fair: true
  - name: protect
    vhost: safe
    operator: true
    pattern: .*
    definition:
      breaker: true
      drop-dead-letters: false
      failure-limit: 10
      retry: exponential
  - name: renders
    vhost: safe
    pattern: ^renders
    apply-to: queues
    definition:
      unique: true
  - name: rest
    vhost: store
    pattern: ^events
    apply-to: exchanges
    definition:
      alternate-exchange: failures
  - name: short
    vhost: store
    operator: true
    pattern: ^jobs
    apply-to: queues
    definition:
      max-length: 2
  - name: tenants
    vhost: store
    pattern: ^tenants
    apply-to: queues
    definition:
      fair: true
      tenant-max-leased: 1
  - name: timed
    vhost: safe
    pattern: ^timed
    apply-to: queues
    definition:
      consumer-timeout: 1000

