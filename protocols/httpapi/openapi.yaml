openapi: 3.0.3
info:
  title: FerryMQ
  version: "1"
  description: >-
    Publishes, takes and settles messages, and manages queues, topics and exchanges. Every node answers every
    request. Unknown parameters and fields are errors; answers may get further fields. Names that end
    in _ms are milliseconds, and times are RFC 3339 in UTC.
servers:
  - url: /
security:
  - token: []
  - {} # a user's certificate, or the user anonymous

paths:
  /v1/queues:
    get:
      operationId: list_queues
      summary: List the queues, subscriptions and dead-letter queues on which the user has a right
      parameters: &list
        - {name: prefix, in: query, schema: &text {type: string, maxLength: 256}, description: Only names that begin with it.}
        - {name: after, in: query, schema: *text, description: The last name of the page before.}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}}
      responses:
        "200": {description: Ordered by name., content: {application/json: {schema: {$ref: "#/components/schemas/QueueList"}}}}
        default: &error {$ref: "#/components/responses/Error"}
  /v1/queues/{queue}:
    parameters:
      - &queue {name: queue, in: path, required: true, schema: {type: string}}
    put:
      operationId: create_queue
      summary: Create a queue and its dead-letter queue
      parameters:
        - &if_missing {name: if_missing, in: query, schema: &boolean {type: boolean}, description: "If it exists with other settings, leave it as it is and succeed."}
      requestBody: &queue_settings {content: {application/json: {schema: {$ref: "#/components/schemas/QueueSettings"}}}}
      responses: &created
        "201": {description: It was created., content: &outcome {application/json: {schema: {$ref: "#/components/schemas/Outcome"}}}}
        "200": {description: It exists., content: *outcome}
        default: *error
    get:
      operationId: show_queue
      summary: Show the settings and counters of a queue
      responses:
        "200": {description: The queue., content: {application/json: {schema: {$ref: "#/components/schemas/Queue"}}}}
        default: *error
    patch:
      operationId: update_queue
      summary: Change all of the given settings or none, and leave the others
      requestBody: *queue_settings
      responses:
        "200": {description: It was changed., content: *outcome}
        default: *error
    delete:
      operationId: delete_queue
      summary: Delete a queue, its dead-letter queue and their messages
      parameters:
        - {name: if_empty, in: query, schema: *boolean, description: Refuse if it has messages.}
        - {name: if_unused, in: query, schema: *boolean, description: Refuse if it has consumers.}
        - {name: force, in: query, schema: *boolean, description: Also if a client owns it. Needs the right admin.}
      responses: &done
        "204": {description: Done.}
        default: *error
  /v1/queues/{queue}/messages:
    parameters: [*queue]
    post:
      operationId: publish
      summary: Publish the body of the request, with its Content-Type
      parameters: &message_parameters
        - &delay_ms_parameter {name: delay_ms, in: query, schema: &ten_years {type: integer, format: int64, minimum: 0, maximum: 316224000000}, description: Delays the delivery.}
        - &deliver_at_parameter {name: deliver_at, in: query, schema: &deliver_at {<<: *text, format: date-time}, description: "The earliest time of delivery, in place of delay_ms."}
        - &ttl_ms_parameter {name: ttl_ms, in: query, schema: *ten_years, description: "Time until it expires; 0 is that of the queue."}
        - &group_parameter {name: group, in: query, schema: *text, description: The messages of a group are delivered in order.}
        - &tenant_parameter {name: tenant, in: query, schema: *text, description: The tenants of a fair queue take turns.}
        - &priority_parameter {name: priority, in: query, schema: &priority {type: integer, minimum: 0, maximum: 31, default: 4}, description: Higher ones are delivered first.}
        - &subject_parameter {name: subject, in: query, schema: *text, description: Compared with the filters of a topic's subscriptions.}
        - &correlation_id_parameter {name: correlation_id, in: query, schema: *text}
        - &reply_to_parameter {name: reply_to, in: query, schema: *text, description: The queue for an answer.}
        - &header_parameter {name: header, in: query, schema: &strings {type: array, items: &string {type: string}}, description: "NAME=VALUE, up to 64 times."}
        - &traceparent {name: traceparent, in: header, schema: *string, description: "It becomes a header of each message that has none, as does tracestate."}
        - {name: Idempotency-Key, in: header, schema: *text, description: The deduplication ID. It is refused without dedup_window_ms or unique.}
      requestBody: &raw {description: "At most the node's --message-max, which is up to 16 MiB.", content: {"*/*": {schema: {type: string, format: binary}}}}
      responses: &confirmed
        "200": {description: A majority of the nodes has the message., content: {application/json: {schema: {$ref: "#/components/schemas/Receipt"}}}}
        default: *error
    get:
      operationId: browse
      summary: List messages without leasing them
      parameters:
        - {name: bodies, in: query, schema: *boolean, description: With headers and bodies. A page then ends after 4 MiB or with a message above 1 MiB.}
        - {name: after, in: query, schema: {type: integer, format: int64, minimum: 0}, description: The last place of the page before.}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 100}}
        - &message_id {name: id, in: query, schema: *text, description: The ID of one message.}
        - &job_key {name: dedup_id, in: query, schema: *text, description: The deduplication ID of a unique job.}
        - {name: sender_id, in: query, schema: *text, description: "An AMQP message ID, correlation ID, deduplication ID or trace ID."}
      responses:
        "200": {description: Ordered by place., content: {application/json: {schema: {$ref: "#/components/schemas/BrowsedList"}}}}
        default: *error
    delete:
      operationId: cancel_message
      summary: Delete one message that is not leased, by either id or dedup_id
      parameters: [*message_id, *job_key]
      responses: *done
  /v1/queues/{queue}/pause:
    parameters: [*queue]
    post:
      operationId: pause_queue
      summary: Stop the deliveries of a queue, which still accepts messages
      responses: *done
  /v1/queues/{queue}/resume:
    parameters: [*queue]
    post:
      operationId: resume_queue
      summary: Continue the deliveries of a paused queue
      responses: *done
  /v1/queues/{queue}/batch:
    parameters: [*queue]
    post:
      operationId: publish_batch
      summary: Publish up to 1,000 messages
      parameters: [*traceparent]
      requestBody: &batch {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Batch"}}}}
      responses: &batch_results
        "200": {description: A receipt or an error for each message., content: {application/json: {schema: {$ref: "#/components/schemas/BatchResults"}}}}
        default: *error
  /v1/queues/{queue}/take:
    parameters: [*queue]
    post:
      operationId: take
      summary: Lease messages
      parameters:
        - {name: max, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 1}}
        - {name: wait_ms, in: query, schema: {type: integer, minimum: 0, maximum: 60000, default: 0}, description: How long to wait for the first message.}
        - {name: collect_ms, in: query, schema: {type: integer, minimum: 0, maximum: 60000, default: 0}, description: "How long to wait for further messages after the first, until there are max. With wait_ms at most 60000."}
        - &lease {name: lease_ms, in: query, schema: &one_day {type: integer, minimum: 0, maximum: 86400000}, description: From now on. The default is the lease of the queue.}
      responses:
        "200": {description: "The messages, or none after the wait.", content: {application/json: {schema: {$ref: "#/components/schemas/TakenList"}}}}
        default: *error
  /v1/queues/{queue}/explain:
    parameters: [*queue]
    get:
      operationId: explain
      summary: Say why a queue delivers no messages
      responses:
        "200": {description: The reasons., content: {application/json: {schema: {$ref: "#/components/schemas/Explanation"}}}}
        default: *error
  /v1/queues/{queue}/purge:
    parameters: [*queue]
    post:
      operationId: purge
      summary: Delete the messages that are not leased
      parameters:
        - {name: taken, in: query, schema: *boolean, description: Also those that a take has leased.}
      responses:
        "200": {description: Their number., content: {application/json: {schema: {$ref: "#/components/schemas/Purged"}}}}
        default: *error
  /v1/queues/{queue}/redrive:
    parameters: [*queue]
    post:
      operationId: redrive
      summary: Move the dead letters of a queue back
      parameters:
        - {name: to, in: query, schema: *text, description: The default is the queue that each came from.}
        - {name: forwarded, in: query, schema: *boolean, description: "Move the messages in the queue itself, which is a dead-letter target or behind a dead-letter exchange."}
        - {name: reset, in: query, schema: *boolean, description: "Clear attempts, failures and their history."}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 100000, default: 100000}}
      responses:
        "200": {description: What was moved., content: {application/json: {schema: {$ref: "#/components/schemas/Redrive"}}}}
        default: *error

  /v1/leases/{handle}/ack:
    parameters:
      - &handle {name: handle, in: path, required: true, schema: *string}
    post:
      operationId: ack
      summary: Delete a message that was processed
      responses: *done
  /v1/leases/{handle}/nack:
    parameters: [*handle]
    post:
      operationId: nack
      summary: Return the message for another attempt
      parameters:
        - name: reason
          in: query
          schema: &nack_reason {type: string, enum: [message, downstream, shutdown, unstarted], default: message}
          description: "What has happened: the message failed, a service that the worker needs failed, the worker stops, or it has not begun."
        - {name: delay_ms, in: query, schema: *one_day, description: The default comes from the retry policy of the queue.}
        - &error_text {name: error, in: query, schema: &long_text {type: string, maxLength: 65536}, description: "A text above 1,024 bytes loses its middle."}
      responses: *done
  /v1/leases/{handle}/reject:
    parameters: [*handle]
    post:
      operationId: reject
      summary: Move a message to the dead-letter queue
      parameters: [*error_text]
      responses: *done
  /v1/leases/{handle}/extend:
    parameters: [*handle]
    post:
      operationId: extend
      summary: Make a lease longer or shorter
      parameters: [*lease]
      responses: *done
  /v1/settle:
    post:
      operationId: settle
      summary: Settle up to 1,000 leases of any queues
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/Settle"}}}}
      responses:
        "200": {description: An empty object or an error for each item., content: {application/json: {schema: {$ref: "#/components/schemas/SettleResults"}}}}
        default: *error
  /v1/commit:
    post:
      operationId: commit
      summary: Settle and publish in one step, all or nothing
      description: At most 1,000 items in a request of 8 MiB, all in one shard. The messages together may have the node's --message-max.
      parameters: [*traceparent]
      requestBody: {content: {application/json: {schema: {$ref: "#/components/schemas/Commit"}}}}
      responses:
        "200": {description: A receipt for each message., content: {application/json: {schema: {$ref: "#/components/schemas/CommitResults"}}}}
        default: *error

  /v1/topics:
    get:
      operationId: list_topics
      summary: List the topics on which the user has a right
      parameters: *list
      responses:
        "200": {description: Ordered by name., content: {application/json: {schema: {$ref: "#/components/schemas/TopicList"}}}}
        default: *error
  /v1/topics/{topic}:
    parameters:
      - &topic {name: topic, in: path, required: true, schema: *string}
    put:
      operationId: create_topic
      summary: Create a topic
      parameters: [*if_missing]
      requestBody: {content: {application/json: {schema: {$ref: "#/components/schemas/TopicSettings"}}}}
      responses: *created
    get:
      operationId: show_topic
      summary: Show the settings and counters of a topic
      responses:
        "200": {description: The topic., content: {application/json: {schema: {$ref: "#/components/schemas/Topic"}}}}
        default: *error
    delete:
      operationId: delete_topic
      summary: Delete a topic, its subscriptions and their messages
      parameters:
        - {name: if_unused, in: query, schema: *boolean, description: Refuse if it has subscriptions.}
      responses: *done
  /v1/topics/{topic}/messages:
    parameters: [*topic]
    post:
      operationId: publish_to_topic
      summary: Publish the body of the request to the subscriptions of a topic
      parameters: *message_parameters
      requestBody: *raw
      responses: *confirmed
  /v1/topics/{topic}/batch:
    parameters: [*topic]
    post:
      operationId: publish_batch_to_topic
      summary: Publish up to 1,000 messages to the subscriptions of a topic
      parameters: [*traceparent]
      requestBody: *batch
      responses: *batch_results
  /v1/topics/{topic}/subscriptions/{queue}:
    parameters: [*topic, *queue]
    put:
      operationId: subscribe
      summary: Create a queue that gets the messages of a topic
      parameters: [*if_missing]
      requestBody: {content: {application/json: {schema: {$ref: "#/components/schemas/SubscriptionSettings"}}}}
      responses: *created

  /v1/exchanges:
    get:
      operationId: list_exchanges
      summary: List the exchanges on which the user has a right
      parameters: *list
      responses:
        "200": {description: Ordered by name., content: {application/json: {schema: {$ref: "#/components/schemas/ExchangeList"}}}}
        default: *error
  /v1/exchanges/{exchange}:
    parameters:
      - &exchange {name: exchange, in: path, required: true, schema: *string}
    put:
      operationId: create_exchange
      summary: Create an exchange
      parameters: [*if_missing]
      requestBody: {content: {application/json: {schema: {$ref: "#/components/schemas/ExchangeSettings"}}}}
      responses: *created
    get:
      operationId: show_exchange
      summary: Show the settings of an exchange
      responses:
        "200": {description: The exchange., content: {application/json: {schema: {$ref: "#/components/schemas/Exchange"}}}}
        default: *error
    delete:
      operationId: delete_exchange
      summary: Delete an exchange and the bindings from and to it
      parameters:
        - {name: if_unused, in: query, schema: *boolean, description: Refuse if it is the source of a binding.}
      responses: *done
  /v1/exchanges/{exchange}/messages:
    parameters: [*exchange]
    post:
      operationId: publish_to_exchange
      summary: Publish the body of the request to the queues that its key or headers lead to
      parameters:
        - &key {name: key, in: query, schema: {type: string, maxLength: 255}, description: The routing key.}
        - {name: mandatory, in: query, schema: {type: boolean, default: true}, description: "Whether a message that matches no binding fails with 409 unroutable. With false, it is dropped, and the answer is 200 with a warning."}
        - *delay_ms_parameter
        - *deliver_at_parameter
        - *ttl_ms_parameter
        - *group_parameter
        - *tenant_parameter
        - *priority_parameter
        - *subject_parameter
        - *correlation_id_parameter
        - *reply_to_parameter
        - *header_parameter
        - *traceparent
        - {name: Idempotency-Key, in: header, schema: *text, description: The deduplication ID. It counts only in queues with dedup_window_ms or unique.}
      requestBody: *raw
      responses:
        "200": {description: A majority of the nodes has the message., content: {application/json: {schema: {$ref: "#/components/schemas/Routed"}}}}
        default: *error
  /v1/exchanges/{exchange}/bindings:
    parameters: [*exchange]
    put:
      operationId: bind
      summary: Bind a queue or another exchange, unless the binding exists
      parameters: &binding
        - {name: destination, in: query, required: true, schema: *text}
        - {name: to_exchange, in: query, schema: *boolean, description: "The destination is an exchange, not a queue."}
        - *key
        - {name: arguments, in: query, schema: {type: string, maxLength: 16384}, description: "A JSON object with the headers that a headers exchange compares, and x-match."}
      responses: *done
    delete:
      operationId: unbind
      summary: Remove a binding
      parameters: *binding
      responses: *done
    get:
      operationId: list_bindings
      summary: List the bindings from an exchange, of which the user has a right on both ends
      parameters: &binding_page
        - {name: after, in: query, schema: {type: string, maxLength: 8192}, description: The field next of the page before.}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}}
      responses: &bindings
        "200": {description: Ordered by source and key., content: {application/json: {schema: {$ref: "#/components/schemas/BindingList"}}}}
        default: *error
  /v1/queues/{queue}/bindings:
    parameters: [*queue]
    get:
      operationId: list_queue_bindings
      summary: List the bindings to a queue, of which the user has a right on both ends
      parameters: *binding_page
      responses: *bindings

  /v1/schedules:
    get:
      operationId: list_schedules
      summary: List the schedules of the queues and topics on which the user has a right
      parameters:
        - {name: target, in: query, schema: *text, description: Only those of this queue or topic.}
        - {name: after, in: query, schema: {type: string, maxLength: 512}, description: The field next of the page before.}
        - {name: limit, in: query, schema: {type: integer, minimum: 1, maximum: 1000, default: 1000}}
      responses:
        "200": {description: Ordered by target and name., content: {application/json: {schema: {$ref: "#/components/schemas/ScheduleList"}}}}
        default: *error
  /v1/schedules/{target}/{schedule}:
    parameters: &schedule
      - {name: target, in: path, required: true, schema: *string, description: A queue or topic.}
      - {name: schedule, in: path, required: true, schema: *string}
    put:
      operationId: put_schedule
      summary: Create a schedule, and become its owner
      parameters:
        - {name: replace, in: query, schema: *boolean, description: Replace one that exists with other times or another message.}
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/ScheduleSettings"}}}}
      responses: *created
    get:
      operationId: show_schedule
      summary: Show a schedule with its next times
      responses:
        "200": {description: The schedule., content: {application/json: {schema: {$ref: "#/components/schemas/Schedule"}}}}
        default: *error
    delete:
      operationId: delete_schedule
      summary: Delete a schedule
      responses: *done
  /v1/schedules/{target}/{schedule}/pause:
    parameters: *schedule
    post:
      operationId: pause_schedule
      summary: Pause a schedule
      responses: *done
  /v1/schedules/{target}/{schedule}/resume:
    parameters: *schedule
    post:
      operationId: resume_schedule
      summary: Resume a paused or stopped schedule, and become its owner
      responses: *done
  /v1/schedules/{target}/{schedule}/run:
    parameters: *schedule
    post:
      operationId: run_schedule
      summary: Publish the message of a schedule now, and become its owner
      responses:
        "200": {description: A majority of the nodes has the message., content: {application/json: {schema: {$ref: "#/components/schemas/Receipt"}}}}
        default: *error

  /v1/histories:
    get:
      operationId: list_histories
      summary: List the histories on whose names the user has a right
      parameters: *list
      responses:
        "200": {description: "Ordered by name, which is SOURCE.history.", content: {application/json: {schema: {$ref: "#/components/schemas/HistoryList"}}}}
        default: *error
  /v1/histories/{source}:
    parameters:
      - &source {name: source, in: path, required: true, schema: *string, description: "A queue, topic, exchange or SNS topic."}
    put:
      operationId: keep_history
      summary: Create a history or change the given limits, and become its owner
      parameters:
        - {name: force, in: query, schema: *boolean, description: Accept a lower limit that permanently deletes messages.}
      requestBody: {required: true, content: {application/json: {schema: {$ref: "#/components/schemas/HistorySettings"}}}}
      responses:
        "201": {description: It was created., content: *outcome}
        "200": {description: It was changed., content: *outcome}
        default:
          description: If a new history lacks a size, the status is 400, and fits has a body with sizes.
          content: {application/json: {schema: {$ref: "#/components/schemas/KeepFailure"}}}
    get:
      operationId: show_history
      summary: Show the limits of a history, and how far it reaches back
      responses:
        "200": {description: The history., content: {application/json: {schema: {$ref: "#/components/schemas/History"}}}}
        default: *error
    delete:
      operationId: delete_history
      summary: Stop keeping, and permanently delete the history
      parameters:
        - {name: if_empty, in: query, schema: *boolean, description: Refuse if it has messages.}
      responses: *done
  /v1/histories/{source}/replay:
    parameters: [*source]
    post:
      operationId: start_replay
      summary: Start to publish the messages of a history to a queue, or continue the unfinished replay of the same messages
      parameters:
        - {name: to, in: query, schema: *text, description: "The queue that gets the messages. The default is the source, if that is a queue."}
        - {name: as, in: query, schema: *text, description: "The queue whose bindings, filter and form apply. The default is that of to."}
        - {name: all, in: query, schema: *boolean, description: "Select every message, whatever the bindings and filters are."}
        - {name: since, in: query, schema: *text, description: "An age such as 3h, or a time such as 2027-01-09T14:00:00Z. The default is the oldest message."}
        - {name: until, in: query, schema: *text, description: "Like since, and not included. The default is now. The word subscribed selects the messages that the queue missed at first."}
        - {name: id, in: query, schema: *text, description: "Only the message with this ID, in place of a range."}
        - {name: rate, in: query, schema: {type: integer, minimum: 0, maximum: 2147483647}, description: Messages per second; 0 is no limit.}
        - {name: partial, in: query, schema: *boolean, description: Accept a range that the history does not have in full. Otherwise that gives 409 conflict.}
        - {name: dry_run, in: query, schema: *boolean, description: Only count the messages.}
      responses:
        "202":
          description: The cluster runs it.
          headers:
            Location: {schema: *string, description: The path that shows its progress.}
          content: &replay {application/json: {schema: {$ref: "#/components/schemas/Replay"}}}
        "200": {description: The result of a dry run., content: {application/json: {schema: {$ref: "#/components/schemas/ReplayCount"}}}}
        default: *error
  /v1/queues/{queue}/replay:
    parameters: [*queue]
    get:
      operationId: show_replay
      summary: Show the progress of the last replay into a queue
      responses: &replayed
        "200": {description: The replay., content: *replay}
        default: *error
    delete:
      operationId: cancel_replay
      summary: End the unfinished replay into a queue for good; the messages that it has published stay
      responses: *replayed

  /v1/definitions:
    get:
      operationId: export_definitions
      summary: Export the shards, queues, topics, subscriptions, exchanges, bindings, schedules and histories that the user may see
      parameters:
        - {name: prefix, in: query, schema: *text, description: Only names that begin with it. The file keeps it.}
      responses:
        "200": {description: The file., content: {application/yaml: {schema: {type: string}}}}
        default: *error
    post:
      operationId: apply_definitions
      summary: Make the cluster match a file of definitions
      parameters:
        - {name: dry_run, in: query, schema: *boolean, description: Only return the changes.}
        - {name: prune, in: query, schema: *boolean, description: "Permanently delete what the file lacks, but no queue or history with messages or consumers."}
        - {name: force, in: query, schema: *boolean, description: "With prune, also delete queues and histories with consumers or messages. The messages are lost."}
        - {name: prefix, in: query, schema: *text, description: Change and delete only names that begin with it.}
      requestBody:
        description: YAML or JSON of at most 1 MiB.
        content: {application/yaml: {schema: {type: string}}}
      responses:
        "200": {description: No changes if the cluster matched the file., content: {application/json: {schema: {$ref: "#/components/schemas/Applied"}}}}
        default:
          description: With mistakes, nothing was changed. Otherwise changes says how far it came.
          content: {application/json: {schema: {$ref: "#/components/schemas/ApplyFailure"}}}

  /v1/trace:
    get:
      operationId: trace
      summary: Find recent messages by an ID, and show their history
      parameters:
        - {name: id, in: query, required: true, schema: *text, description: "A message ID, or the sender's AMQP message ID, correlation ID, deduplication ID or trace ID."}
      responses:
        "200": {description: It has no events if nothing was found., content: {application/json: {schema: {$ref: "#/components/schemas/Trace"}}}}
        default: *error
  /v1/whoami:
    get:
      operationId: whoami
      summary: Show the user of the request, with its rights
      responses:
        "200": {description: The user., content: {application/json: {schema: {$ref: "#/components/schemas/Identity"}}}}
        default: *error

  /v1/openapi.json:
    get:
      operationId: openapi
      summary: This description
      responses:
        "200": {description: OpenAPI 3., content: {application/json: {schema: {type: object, additionalProperties: true}}}}
        default: *error

components:
  securitySchemes:
    token: {type: http, scheme: bearer, description: The token of a credentials file.}
  responses:
    Error:
      description: >-
        400 invalid, 401 and 403 denied, 404 not_found, 409 conflict, in_use, lease_lost, unroutable and refused, 413
        too_large, 501 unsupported. After 429 and 503 nothing was done. After 504 the outcome is unknown.
      headers:
        Retry-After: {schema: {type: integer}, description: "Seconds, with 429 and 503."}
      content: {application/json: {schema: {$ref: "#/components/schemas/Failure"}}}

  schemas:
    # Requests

    # describeSettings adds the rows of internal/admin/settings to TopicSettings, SubscriptionSettings, QueueSettings and Queue.
    TopicSettings:
      type: object
      additionalProperties: false
      properties: {}
    ExchangeSettings:
      type: object
      additionalProperties: false
      properties:
        type: &exchange_type {type: string, enum: [direct, fanout, topic, headers, x-consistent-hash], default: direct}
        hash_header: {<<: *text, description: A header that x-consistent-hash hashes in place of the routing key.}
        hash_property: {<<: *text, description: "Like hash_header, for correlation_id, message_id or timestamp."}
        auto_delete: {type: boolean, description: It is deleted when its last binding is removed.}
        internal: {type: boolean, description: Only other exchanges can route to it.}
        delayed: {type: boolean, description: The header x-delay of an AMQP message delays it.}
        alternate: {<<: *text, description: The exchange that gets the messages which match no binding.}
        durability: {type: string, enum: [disk, memory], description: "That of the queues that it is bound to. The default is disk, unless a memory shard has the name."}
    SubscriptionSettings:
      type: object
      additionalProperties: false
      properties:
        filter: {<<: *text, description: "Subjects: * matches one word, and > at the end one or more. The default is >."}
        required: {type: boolean, description: The topic refuses messages while the subscription is full.}
    QueueSettings:
      type: object
      additionalProperties: false
      properties: {}

    Message:
      type: object
      additionalProperties: false
      properties: &message
        <<: &stored_message
          <<: &content
            body: {type: string, description: A body that is UTF-8.}
            body_base64: {type: string, format: byte, description: "Any other body, in place of body."}
            header: {type: object, additionalProperties: *strings}
            content_type: *text
            correlation_id: *text
            dedup_id: *text
            subject: *text
            reply_to: *text
          delay_ms: *ten_years
          ttl_ms: *ten_years
          group: *text
          tenant: *text
          priority: *priority
        deliver_at: *deliver_at
    ScheduleSettings:
      type: object
      additionalProperties: false
      description: Either cron or every_ms, and the message.
      properties:
        cron: {<<: *text, description: "A cron expression with five fields, or a name such as @daily."}
        zone: {<<: *text, description: "The time zone of cron, such as Europe/Berlin. The default is UTC."}
        every_ms: {<<: *ten_years, minimum: 1000}
        paused: *boolean
        body: {type: string, description: A body that is UTF-8.}
        body_base64: {type: string, format: byte, description: "Any other body, in place of body."}
        header: {type: object, additionalProperties: *strings}
        content_type: *text
        correlation_id: *text
        dedup_id: *text
        subject: *text
        delay_ms: *ten_years
        ttl_ms: *ten_years
        group: *text
        tenant: *text
        priority: *priority
    HistorySettings:
      type: object
      additionalProperties: false
      description: A new history needs all three limits. The oldest messages leave at the first of them.
      properties:
        exchange: {type: boolean, description: The source is an exchange or SNS topic. Needed only if a queue or topic has its name too.}
        for_ms: {<<: *ten_years, minimum: 1000, description: How long a message is kept.}
        max_bytes: {type: integer, format: int64, minimum: 1, description: On the disk of each node.}
        max_memory: {type: integer, format: int64, minimum: 1, description: In the memory of each node.}
    Batch:
      type: object
      additionalProperties: false
      required: [messages]
      properties:
        messages: {type: array, maxItems: 1000, items: {$ref: "#/components/schemas/Message"}}
    Settlement:
      type: object
      additionalProperties: false
      required: [handle, action]
      properties:
        handle: *text
        action: {type: string, enum: [ack, nack, reject, extend]}
        reason: {<<: *nack_reason, description: Of nack.}
        delay_ms: {<<: *one_day, description: Of nack.}
        error: {<<: *long_text, description: Of nack and reject.}
        lease_ms: {<<: *one_day, description: Of extend.}
    Settle:
      type: object
      additionalProperties: false
      required: [items]
      properties:
        items: &settlements {type: array, maxItems: 1000, items: {$ref: "#/components/schemas/Settlement"}}
    Publication:
      type: object
      additionalProperties: false
      description: "Either to, or exchange and key."
      properties:
        <<: *message
        to: {<<: *text, description: A queue or topic.}
        exchange: *text
        key: {type: string, maxLength: 255, description: The routing key.}
    Commit:
      type: object
      additionalProperties: false
      properties:
        settle: *settlements
        publish: {type: array, maxItems: 1000, items: {$ref: "#/components/schemas/Publication"}}

    # Answers

    Error:
      type: object
      required: [code, cause, message]
      properties:
        code: {type: string, description: "A code of the protocol, such as busy."}
        cause: {type: string, description: "A cause of the protocol, such as messages, or empty."}
        message: {type: string, description: For people. Its words may change.}
    Failure:
      type: object
      properties: &failure
        error: {$ref: "#/components/schemas/Error"}
    Outcome:
      type: object
      required: [name, done]
      properties:
        name: *string
        done: {type: string, enum: [created, exists, updated]}
        other_settings: *boolean
        deletes: {type: integer, format: int64, description: "The most messages and dead letters that the update deletes at once, or at the next publish."}
        notes: {type: array, items: *string, description: What the settings do to the messages of the queue.}
    Receipt:
      type: object
      required: [id, queue, duplicate, dropped]
      properties: &receipt
        id: *string
        queue: {type: string, description: "Or topic, or in a commit the exchange."}
        duplicate: {type: boolean, description: "It was not stored, because first has the same deduplication ID."}
        replaced: {type: boolean, description: "It was stored in the place of first, a unique job with the same deduplication ID."}
        first: *string
        dropped: {type: boolean, description: "It was not stored, because the queue is full and has the overflow drop-new."}
        queues: {type: integer, description: The subscriptions that got a single message.}
        warning: &warning {type: string, description: "The message reached no queue, or its deduplication ID was ignored."}
    BatchResult:
      type: object
      properties:
        <<: [*receipt, *failure]
    BatchResults:
      type: object
      required: [results]
      properties:
        results: {type: array, items: {$ref: "#/components/schemas/BatchResult"}}
    SettleResults:
      type: object
      required: [results]
      properties:
        results: {type: array, items: {$ref: "#/components/schemas/Failure"}}
    CommitResults:
      type: object
      required: [results]
      properties:
        results: {type: array, items: {$ref: "#/components/schemas/Receipt"}}

    Taken:
      type: object
      required: [handle, lease_until, queue, id, attempt, failures, redelivered, enqueued_at]
      properties:
        <<: *content
        handle: {type: string, description: Names the lease at every node.}
        lease_until: &time {type: string, format: date-time}
        queue: *string
        id: *string
        attempt: {type: integer, description: 1 for the first delivery.}
        failures: &integer {type: integer, format: int64}
        token: {<<: *integer, description: "Grows with every lease, so it can serve as a fencing token."}
        redelivered: *boolean
        enqueued_at: *time
        priority: *integer
        group: *string
        tenant: *string
        death: {$ref: "#/components/schemas/Death"}
    TakenList:
      type: object
      required: [messages]
      properties:
        messages: {type: array, items: {$ref: "#/components/schemas/Taken"}}
    Browsed:
      type: object
      required: [id, place, state, bytes, attempts, failures, enqueued_at, priority]
      properties:
        <<: *content
        id: *string
        place: *integer
        state: {type: string, description: "ready, leased, parked, scheduled or retrying."}
        bytes: *integer
        attempts: *integer
        failures: *integer
        enqueued_at: *time
        ready_at: *time
        expires_at: *time
        priority: *integer
        group: *string
        tenant: *string
        alone: {type: boolean, description: It is suspected of crashing its consumer.}
        successor: {type: boolean, description: It is a unique job that waits until the leased message with its deduplication ID is settled.}
        exchange: {type: string, description: Where an AMQP client published it; absent for the default exchange.}
        routing_key: {type: string, description: The routing key of an AMQP client.}
        amqp_properties: {type: object, additionalProperties: *string, description: "With bodies: message_id, type, app_id and the other properties that an AMQP client has set."}
        token: *integer
        session: *string
        consumer: *integer
        taker: {$ref: "#/components/schemas/Taker"}
        lease_until: *time
        death: {$ref: "#/components/schemas/Death"}
        history: &history {type: array, items: {$ref: "#/components/schemas/Attempt"}, description: The last 16 failed attempts.}
        forgotten: &forgotten {type: integer, description: The number of attempts before the history.}
        error: {type: string, description: Why the content cannot be read.}
    Taker:
      type: object
      description: Who holds a taken message.
      required: [user]
      properties:
        user: *string
        door: {type: string, description: "http or sqs; absent for the Go client."}
    BrowsedList:
      type: object
      required: [messages, more]
      properties:
        messages: {type: array, items: {$ref: "#/components/schemas/Browsed"}}
        more: &more {type: boolean, description: Another page follows.}
    Death:
      type: object
      required: [queue, reason, attempts, failures, error, at]
      properties:
        queue: *string
        reason: {type: string, description: "failures, rejected, expired, overflow or group."}
        attempts: *integer
        failures: *integer
        error: *string
        at: *time
        history: *history
        forgotten: *forgotten
    Attempt:
      type: object
      required: [at, session, consumer, token, error]
      properties: {at: *time, session: *string, consumer: *integer, token: *integer, error: *string}

    Queue:
      type: object
      required: [name, ready, leased]
      properties:
        name: *string
        incarnation: {<<: *integer, description: Differs after the queue was deleted and created again.}
        paused: *boolean
        ready: *integer
        leased: *integer
        scheduled: *integer
        retrying: *integer
        parked: {<<: *integer, description: "Dead, but the dead-letter queue is full."}
        bytes: *integer
        consumers: *integer
        consumers_detached: *integer
        polled: {type: boolean, description: It had a take in the last minute.}
        published: *integer
        acked: *integer
        dead: *integer
        purged: *integer
        expired: *integer
        overflowed: *integer
        replaced: *integer
        unique_ids: *integer
        missed: *integer
        duplicates: *integer
        groups: *integer
        groups_parked: *integer
        dedup_ids: *integer
        amqp_name: {type: string, description: "The name in its virtual host, if that is another one. Not in lists."}
        dead_letters_at_least_once: {type: boolean, description: "AMQP has declared that dead letters without a route wait. Not in lists."}
        arguments_without_effect: {type: array, items: {type: string}, description: "Arguments of its AMQP declaration that change nothing. Not in lists."}
        policy: {type: string, description: "The policy of an AMQP queue. Not in lists."}
        operator_policy: *string
        settings_from_policy: {type: array, items: {type: string}, description: "The settings that come from these policies, by the names of their flags. Not in lists."}
        policy_warnings: {type: array, items: {type: string}, description: "Why a key of these policies has no effect. Not in lists."}
        consumer_timeout_ms: {type: integer, description: "How long an AMQP consumer may keep a message unacked. Not in lists."}
        dead_letter_queue: *string
        dead_letter_owner: *string
        owned: *boolean
        owner_detached: *boolean
        dormant: *boolean
        oldest_ready: *time
        breaker: {$ref: "#/components/schemas/Breaker"}
        limits:
          type: array
          description: The limits that the queue has, and what it does at each.
          items:
            type: object
            properties:
              name: {type: string, description: "max-messages, max-bytes, max-ready or max-ready-bytes."}
              used: *integer
              max: *integer
              overflow: *string
              deletes: {type: boolean, description: Dropped messages do not become dead letters.}
        tenant_weights: {type: object, additionalProperties: *integer, description: Those above 1. Lists leave them out.}
        drops: {type: object, additionalProperties: *integer, description: Dropped messages by reason. Lists leave them out.}
        subscription: {$ref: "#/components/schemas/Subscription"}
        history: {$ref: "#/components/schemas/History"}
        replay: {$ref: "#/components/schemas/Replay"}
        shard: &sharded {type: string, description: Only in a cluster with shards.}
        durability: *sharded
    QueueList:
      type: object
      required: [queues, more]
      properties:
        queues: {type: array, items: {$ref: "#/components/schemas/Queue"}}
        more: *more
    Breaker:
      type: object
      required: [state]
      properties:
        state: {type: string, description: "off, closed, open (the pause between two probes) or half-open (a probe waits for a message or a consumer)."}
        by_hand: *boolean
        until: {type: string, format: date-time, description: "When the next probe is due."}
        open_for_ms: {type: integer, format: int64, description: "The pause between probes."}
        outcomes: {type: integer, format: int64, description: "Attempts counted since the last ack."}
        failures: *integer
        downstream: *integer
        probes: *integer
        cause: *string
        last_error: *string
        last_error_at: *time
    Subscription:
      type: object
      required: [topic, filter, required, session]
      properties:
        topic: *string
        filter: *string
        required: *boolean
        session: *boolean
        owner: *string
        stopped: {type: boolean, description: The owner lacks a right on the topic.}
    Topic:
      type: object
      required: [name, subscriptions]
      properties:
        name: *string
        incarnation: *integer
        subscriptions: *integer
        published: *integer
        duplicates: *integer
        dedup_ids: *integer
        dedup_window_ms: *integer
        dedup_capacity: *integer
        shard: *sharded
        durability: *sharded
    TopicList:
      type: object
      required: [topics, more]
      properties:
        topics: {type: array, items: {$ref: "#/components/schemas/Topic"}}
        more: *more

    Exchange:
      type: object
      required: [name, type, bindings]
      properties:
        name: *string
        amqp_name: {type: string, description: "The name in its virtual host, if that is another one."}
        type: *exchange_type
        hash_header: *string
        hash_property: *string
        auto_delete: *boolean
        internal: *boolean
        delayed: *boolean
        standard: {type: boolean, description: "It always exists, like amq.topic."}
        bindings: {<<: *integer, description: Those that have it as their source.}
        alternate: *string
        alternate_owner: *string
        alternate_stopped: {type: boolean, description: The owner lacks a right.}
        published_in: {<<: *integer, description: Messages and dead letters that were published to it.}
        published_out: {<<: *integer, description: The copies of these that queues have stored.}
        shard: *sharded
        durability: *sharded
    ExchangeList:
      type: object
      required: [exchanges, more]
      properties:
        exchanges: {type: array, items: {$ref: "#/components/schemas/Exchange"}}
        more: *more
    Binding:
      type: object
      required: [source, destination, to_exchange, key]
      properties:
        source: *string
        destination: *string
        to_exchange: *boolean
        key: *string
        arguments: {type: object, additionalProperties: true}
        owner: *string
        stopped: {type: boolean, description: The owner lacks a right.}
        no_queue: {type: boolean, description: It is a subscription of SNS whose queue does not exist.}
    BindingList:
      type: object
      required: [bindings, more]
      properties:
        bindings: {type: array, items: {$ref: "#/components/schemas/Binding"}}
        more: *more
        next: {type: string, description: The parameter after for the next page.}
    Routed:
      type: object
      required: [exchange, queues]
      properties:
        id: {type: string, description: "Missing only with mandatory=false, if the message reached no queue."}
        exchange: *string
        queues: {type: integer, description: The queues that got the message.}
        warning: *warning

    Schedule:
      type: object
      required: [name, target, to_topic, paused, state, next, sent, missed, skipped]
      properties:
        name: *string
        target: *string
        to_topic: *boolean
        cron: *string
        zone: *string
        every_ms: *integer
        paused: *boolean
        state: {type: string, enum: [running, paused, stopped, refused]}
        problem: {type: string, description: Why it is stopped or refused.}
        owner: *string
        next: {type: array, items: *time, description: The next due times.}
        last: {<<: *time, description: The due time of the last message.}
        sent: *integer
        missed: {<<: *integer, description: Due times for which a later message stood.}
        skipped: {<<: *integer, description: "Messages that were dropped, or were duplicates."}
        message: {$ref: "#/components/schemas/ScheduledMessage"}
    ScheduledMessage:
      type: object
      description: Only for users with consume or manage on the target.
      properties: *stored_message
    ScheduleList:
      type: object
      required: [schedules, more]
      properties:
        schedules: {type: array, items: {$ref: "#/components/schemas/Schedule"}}
        more: *more
        next: {type: string, description: The parameter after for the next page.}

    History:
      type: object
      required: [name, source, exchange, for_ms, max_bytes, max_memory, messages]
      properties:
        name: {type: string, description: "SOURCE.history, by which the routes of queues browse, delete and purge its messages."}
        source: *string
        exchange: *boolean
        for_ms: *integer
        max_bytes: *integer
        max_memory: *integer
        shared: {type: boolean, description: The two limits are those of all histories of SNS's ArchivePolicy in the shard.}
        messages: *integer
        bytes: *integer
        memory: *integer
        oldest: *time
        whole_since: {<<: *time, description: It has every later message. Absent if it lacks none.}
        reach_ms: {<<: *integer, description: How long it keeps a message at the traffic so far. Less than for_ms if a size comes first.}
        kept: {<<: *integer, description: Messages since it was created.}
        expired: {<<: *integer, description: Messages that have left at their age.}
        cut: {<<: *integer, description: "Messages that have left earlier, at a size."}
        owner: *string
        stopped: {type: boolean, description: "It gets no messages, because its owner lacks a right on the source."}
        no_source: {type: boolean, description: The source was deleted.}
    HistoryList:
      type: object
      required: [histories, more]
      properties:
        histories: {type: array, items: {$ref: "#/components/schemas/History"}}
        more: *more
    KeepFailure:
      type: object
      properties:
        <<: *failure
        fits: {$ref: "#/components/schemas/HistorySettings"}
    Replay:
      type: object
      required: [id, source, to, state, started, handled, total, published, skipped, missing]
      properties:
        id: *integer
        source: *string
        to: *string
        as: *string
        all: *boolean
        since: *string
        until: *string
        message: {type: string, description: The parameter id.}
        rate: *integer
        partial: *boolean
        state: {type: string, enum: [running, stopped, done, cancelled], description: The same request continues a stopped one.}
        failure: {type: string, description: Why it has stopped.}
        owner: {type: string, description: The user with whose rights it runs.}
        started: *time
        continued: {type: boolean, description: "The request has found this replay, and started none."}
        handled: {<<: *integer, description: The messages of the range that it has looked at.}
        total: {<<: *integer, description: All messages of the range.}
        published: *integer
        skipped: {<<: *integer, description: Unique jobs that the queue had already.}
        missing: &missing {<<: *integer, description: "Messages that the history lacks, or that cannot be published."}
        cut: &cut {<<: *time, description: "The oldest message of the history, if the range begins before it."}
    ReplayCount:
      type: object
      required: [messages, repeats, missing]
      properties:
        messages: {<<: *integer, description: Those that the replay would publish.}
        repeats: {<<: *integer, description: Those of them that the queue got when they were published.}
        missing: *missing
        cut: *cut
    Explanation:
      type: object
      required: [queue, reasons]
      properties:
        queue: *string
        reasons: {type: array, items: {$ref: "#/components/schemas/Reason"}, description: The most important first.}
    Reason:
      type: object
      required: [kind, text]
      properties: {kind: *string, text: *string, count: *integer, until: *time, name: *string, takesBytes: *integer}
    Trace:
      type: object
      required: [id, events, from_index]
      properties:
        id: *string
        events: {type: array, items: {$ref: "#/components/schemas/Event"}, description: The oldest first.}
        from_index: *integer
        from: {type: string, format: date-time, description: How far back the trace reaches; absent if it has everything.}
        gaps: {type: array, items: *string, description: "What is left out, such as a shard that did not answer."}
    Event:
      type: object
      required: [index, at, queue, kind]
      properties:
        index: *integer
        at: *time
        queue: *string
        kind: {type: string, description: "Such as published, delivered, nacked, dead, moved or acked."}
        token: *integer
        session: *string
        consumer: *integer
        node: *string
        detail: *string
        taker: {$ref: "#/components/schemas/Taker"}
        message: {type: string, description: The ID that the message had then.}
        repeats: {type: integer, format: int64, description: Equal events after this one that are left out.}
        client: *string
        addr: *string
    Identity:
      type: object
      required: [user, without_users, node]
      properties:
        user: *string
        login: {type: string, enum: [none, token, certificate, oidc]}
        person: {type: string, description: The person or program that has logged in by single sign-on.}
        subject: *string
        issuer: *string
        token_id: *string
        token_expires: *time
        without_users: {type: boolean, description: "The cluster has no users, so every client may do everything."}
        rights: {$ref: "#/components/schemas/Rights"}
        node: *string
    Rights:
      type: object
      required: [admin, publish, consume, manage, look, publish_rate, connections]
      properties:
        admin: {type: boolean, description: Includes all other rights.}
        publish: &name_patterns {type: array, items: *string, description: Names and patterns.}
        consume: *name_patterns
        manage: *name_patterns
        look: *name_patterns
        publish_rate: {type: integer, description: "Messages a second at each node; 0: no limit."}
        connections: {type: integer, description: "At each node; 0: no limit."}
    Applied:
      type: object
      required: [changes, notes]
      properties:
        changes: &changes {type: array, items: {$ref: "#/components/schemas/Change"}}
        notes: {type: array, items: {type: string}, description: "Warnings, and what was left out of the file."}
        left_out: {type: integer, description: "The durable queues, exchanges and bindings of RabbitMQ's file that were left out, if any."}
        narrower: {type: integer, description: "The imported users that have fewer rights than in RabbitMQ, if any."}
    ApplyFailure:
      type: object
      required: [error]
      properties:
        <<: *failure
        mistakes: {type: array, items: {type: object, required: [text], properties: {line: *integer, text: *string}}}
        changes: *changes
    Change:
      type: object
      required: [action, kind, name, outcome]
      properties:
        action: {type: string, enum: [create, update, delete]}
        kind: {type: string, enum: [shard, vhost, policy, queue, topic, subscription, exchange, binding, schedule, history]}
        name: *string
        differences: {type: array, items: {type: object, required: [key], properties: {key: *string, from: *string, to: *string}}}
        outcome: {type: string, enum: [planned, done, failed, partial, unknown]}
        error: *string
    Purged:
      type: object
      required: [purged]
      properties: {purged: *integer}
    Redrive:
      type: object
      required: [moved, more]
      properties:
        from: *string
        to: *string
        dry_run: *boolean
        matched: *integer
        moved: *integer
        gone: {type: integer, description: Removed by another client in the meantime.}
        holders: {type: array, items: *string, description: "Other queues that have its letters."}
        copies: {type: boolean, description: "The holders keep their letters, which may be copies: redrive one with forwarded."}
        refused: {type: integer, description: They stay where they are.}
        failed: {type: array, items: {$ref: "#/components/schemas/Failed"}, description: Up to 100 of the refused messages.}
        more: {type: boolean, description: The limit was reached or the time ran out. Repeat the request.}
        warning: {type: string, description: "Forwarded letters may wait in a queue on which the user lacks a right."}
    Failed:
      type: object
      required: [id, error]
      properties: {id: *string, error: *string}
