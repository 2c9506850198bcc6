package image

import (
	"cmp"
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/transport/access"
)

// These lists have the keys that RabbitMQ 4.4 and ElasticMQ 2 document for their files. A key that is ignored may
// not lose, disclose or reorder messages, and its row says why it does not.

type keyVerdict string

const (
	keyWorks    keyVerdict = "works"
	keyRefused  keyVerdict = "refused" // by name, at a first start
	keyNamed    keyVerdict = "named"   // it is ignored, with a warning or a note
	keyHarmless keyVerdict = "harmless"
)

// keyRow has examples that are separated by spaces. A key that ends in .* stands for its family.
type keyRow struct {
	verdict       keyVerdict
	why, examples string
}

var rabbitConfKeys = []keyRow{
	{keyWorks, "the default user", "default_pass=p default_user=guest default_vhost=v default_pass=p;default_user_tags.*=true default_pass=p;default_permissions.read=a " +
		"default_pass=p;default_permissions.write=a default_pass=p;default_permissions.configure=a"},
	{keyWorks, "the definitions", "load_definitions=/d management.load_definitions=/d definitions.local.path=/d"},
	{keyWorks, "the type of new queues", "default_queue_type=quorum"},
	{keyWorks, "it switches off ANONYMOUS", "anonymous_login_user=none auth_mechanisms.*=PLAIN"},
	{keyNamed, "ANONYMOUS is off, so its clients cannot connect", "anonymous_login_user anonymous_login_pass"},
	{keyRefused, "an ack would delete what a stream keeps", "default_queue_type=stream"},
	{keyRefused, "it keeps out strangers", "auth_backends.*=ldap auth_mechanisms.*=EXTERNAL loopback_users.guest=true listeners.tcp=none listeners.tcp.*=127.0.0.1:5672"},
	{keyRefused, "it has users", "default_users.*=p definitions.https.url=https://localhost"},
	{keyNamed, "alone, it kept no guest from the AMQP port", `auth_ldap.* auth_oauth2.* auth_http.* trust_store.* loopback_users.app=true
		ssl_options.fail_if_no_peer_cert=true management.ssl.fail_if_no_peer_cert=true management.oauth_enabled=true management.disable_basic_auth=true
		management.tcp.ip=::1 management.listener.ip=::1 prometheus.authentication.enabled=true prometheus.tcp.ip=::1`},
	{keyNamed, "without the limit, messages stay; past a delivery limit they are kept too", "default_policies.* default_limits.*"},
	{keyNamed, "one container is one broker, and cannot know whether there are others", "cluster_formation.peer_discovery_backend cluster_formation.classic_config.nodes.2"},
	{keyHarmless, "it opens access, or only adjusts a login", `loopback_users=none listeners.tcp.*=5672 auth_cache.*
		password_hashing_module credential_validator.* ssl_cert_login_from ssl_cert_login_san_type ssl_cert_login_san_index`},
	{keyHarmless, "a client that needs it cannot connect", `listeners.ssl listeners.ssl.* ssl_options.* ssl_allow_poodle_attack ssl_handshake_timeout proxy_protocol
		mqtt.* stomp.* stream.* web_mqtt.* web_stomp.* session_max_per_connection link_max_per_session sole_connection.*`},
	{keyHarmless, "client and node agree on it, or the client gets an error", `heartbeat frame_max initial_frame_max channel_max max_channels_per_connection
		channel_max_per_node consumer_max_per_channel channel_tx_message_max max_message_size max_connections connection_max ranch_connection_max vhost_max
		cluster_queue_limit cluster_exchange_limit handshake_timeout runtime_parameters.* policies.* event_exchange.*`},
	{keyHarmless, "it allows or forbids declarations", "deprecated_features.* exchange_types.* queue_types.* quorum_queue.property_equivalence.*"},
	{keyHarmless, "a message stays with its consumer", "consumer_timeout consumer_timeout_response consumer_disconnected_timeout"},
	{keyHarmless, "it only adds headers, or orders plugins", "message_interceptors.* channel_interceptor.*"},
	{keyHarmless, "the import names each shovel and upstream", "shovel.* federation.* amqp_client.* amqp10_client.*"},
	{keyHarmless, "each start creates what is missing", "definitions.import_backend definitions.skip_if_unchanged definitions.hashing.* definitions.tls.*"},
	{keyHarmless, "the node measures its own limits, and holds publishers at them", `vm_memory_high_watermark.* vm_memory_high_watermark_paging_ratio
		vm_memory_calculation_strategy total_memory_available_override_value memory_monitor_interval disk_free_limit.*`},
	{keyHarmless, "it tunes RabbitMQ's cluster", `cluster_formation.* cluster_partition_handling cluster_partition_handling.* cluster_keepalive_interval net_ticktime
		distribution.* raft.* metadata_store.* mnesia_table_loading_retry_timeout mnesia_table_loading_retry_limit mirroring_sync_batch_size
		mirroring_sync_max_throughput queue_master_locator queue_leader_locator prevent_startup_if_node_was_reset aws.*`},
	{keyHarmless, "it tunes RabbitMQ's storage or runtime", `quorum_queue.* classic_queue.* queue_index_embed_msgs_below message_store_shutdown_timeout
		vhost_restart_strategy num_acceptors.* tcp_listen_options tcp_listen_options.* listeners.startup_delay socket_writer.* erlang.* hipe_compile delegate_count
		default_worker_pool_size background_gc_enabled background_gc_target_interval sysmon_handler.*`},
	{keyHarmless, "it is for people and monitors", `log.* tracing.* management.* management_agent.* prometheus.* http_dispatch.* collect_statistics
		collect_statistics_interval reverse_dns_lookups cluster_name cluster_tags.* node_tags.* product.* motd_file`},
}

// rabbitVariables lack their prefix RABBITMQ_. MNESIA_BASE and MNESIA_DIR work too: see the test of keptDir.
var rabbitVariables = []keyRow{
	{keyWorks, "the default user", "DEFAULT_PASS DEFAULT_USER=guest DEFAULT_VHOST"},
	{keyWorks, "it leads to settings", "CONFIG_FILE=/c/a CONFIG_FILES=/c ADVANCED_CONFIG_FILE=/c/a.conf CONF_ENV_FILE=/c/env"},
	{keyRefused, "it keeps out strangers", `NODE_IP_ADDRESS=::1 SERVER_ERL_ARGS=-rabbit+auth_backends+[] SERVER_START_ARGS=-rabbit+auth_backends+[]
		SERVER_ADDITIONAL_ERL_ARGS=-rabbit+auth_backends+[]`},
	{keyHarmless, "a client that needs it cannot connect", "NODE_PORT ENABLED_PLUGINS ENABLED_PLUGINS_FILE PLUGINS_DIR PLUGINS_EXPAND_DIR"},
	{keyHarmless, "it places a part of RabbitMQ's files", "BASE HOME QUORUM_DIR STREAM_DIR PID_FILE KEEP_PID_FILE_ON_EXIT FEATURE_FLAGS FEATURE_FLAGS_FILE SERVER_CODE_PATH"},
	{keyHarmless, "it tunes Erlang", `NODENAME USE_LONGNAME ERLANG_COOKIE DIST_PORT CTL_DIST_PORT_MIN CTL_DIST_PORT_MAX CTL_ERL_ARGS DISTRIBUTION_BUFFER_SIZE
		MAX_NUMBER_OF_ATOMS MAX_NUMBER_OF_PROCESSES MAX_OPEN_FILES SCHEDULER_BIND_TYPE SCHEDULER_BUSY_WAIT_THRESHOLD ALLOW_INPUT BOOT_MODULE NODE_ONLY IGNORE_SIGINT`},
	{keyHarmless, "it is for people", "LOG LOGS LOG_BASE DBG MOTD_FILE PRODUCT_NAME PRODUCT_VERSION"},
}

var elasticKeys = []keyRow{
	{keyWorks, "it is a setting of the queue", `queues.q.default-visibility-timeout=5s queues.q.defaultVisibilityTimeout=5s queues.q.delay=5s
		queues.q.receive-message-wait=5s queues.q.receiveMessageWait=5s queues.q.fifo=true queues.q.tags.*
		queues.f.content-based-deduplication=true queues.f.contentBasedDeduplication=true
		queues.q.message-retention-period=1h queues.q.maximum-message-size=2KiB
		queues.q.dead-letters-queue{name=d,max-receive-count=3} queues.q.deadLettersQueue{name=d,maxReceiveCount=3}`},
	{keyRefused, "it keeps out strangers", "rest-sqs.bind-hostname=localhost"},
	{keyNamed, "it works only for sends, and without users", "queues.q.copy-to=f queues.q.copyTo=f queues.q.move-to=f queues.q.moveTo=f"},
	{keyNamed, "it keeps out nobody who can reach that name", "rest-sqs.bind-hostname=elasticmq"},
	{keyNamed, "a client that needs it gets an error", "rest-sqs.bind-port auto-create-queues.enabled=true"},
	{keyNamed, "what ElasticMQ has stored stays in its files", "queues-storage.enabled=true messages-storage.enabled=true"},
	{keyNamed, "the dead letters are kept, only once", "queues.q.deadLettersQueue{name=d,maxReceiveCount=3};queues.d.copyTo=f"},
	{keyHarmless, "it belongs to a key above", "auto-create-queues.template.* queues-storage.path messages-storage.*"},
	{keyHarmless, "only the name in a URL or ARN counts", "node-address.* generate-node-address aws.*"},
	{keyHarmless, "a request beyond the limits of SQS gets an error", "rest-sqs.sqs-limits=relaxed"},
	{keyHarmless, "it serves no messages", "rest-sqs.enabled rest-stats.* elasticmq.debug akka.* pekko.* queues.q.created queues.q.last-modified queues.q.lastModified"},
}

// exportKeys are added to the JSON of an export: KEY=VALUE at its top, or LIST.KEY=VALUE in the entry of that list.
var exportKeys = []keyRow{
	{keyWorks, "it defines something", `rabbit_version="3.13.0" rabbitmq_version="3.13.0" original_vhost_name="v"
		vhosts.name="v" vhosts.description="d" vhosts.tags=["t"] vhosts.default_queue_type="quorum" vhosts.metadata={"default_queue_type":"quorum"}
		queues.type="quorum" queues.auto_delete=true queues.durable=false queues.arguments={"x-message-ttl":5}
		exchanges.type="topic" exchanges.durable=false exchanges.auto_delete=true exchanges.internal=true exchanges.arguments={"alternate-exchange":"x"}
		bindings.source="amq.topic" bindings.routing_key="k" bindings.arguments={"a":1}
		policies.name="o" policies.pattern="o" policies.apply-to="queues" policies.priority=1 policies.definition={"max-length":1}
		parameters=[{"component":"operator_policy","name":"o","value":{"pattern":"o","definition":{"max-length":1}}}]
		users.password_hash="c2FsdL7ekDhtRQzqi3e4IviIcGXk5avxMsL53M/Mf71Mul41" users.tags=["management"] users.limits={"max-connections":1}
		permissions.configure="^a$" permissions.write="^a$" permissions.read="^a$"`},
	{keyNamed, "FerryMQ lacks it, and leaves out what depends on it", `queues.type="stream" exchanges.type="x-random" vhosts.default_queue_type="stream"
		bindings.destination="gone" bindings.destination_type="exchange" users.hashing_algorithm="other" topic_permissions=[{"user":"u","write":"a"}]
		parameters=[{"component":"shovel"}] parameters=[{"component":"federation-upstream"}] parameters=[{"component":"vhost-limits"}]
		global_parameters=[{"name":"cluster_name"}] limits={"max-queues":1} vhosts.metadata={"protected_from_deletion":true}
		metadata={"protected_from_deletion":true}`},
	{keyHarmless, "the parameter vhost-limits repeats it, and is named", `vhosts.limits={"max-queues":1}`},
	{keyHarmless, "it describes the file", `product_name="a" product_version="a" rabbitmq_definition_format="cluster" explanation="a" description="a"`},
}

// checkKeys calls judge for each example. A key without a value gets one, and ; separates lines.
func checkKeys(t *testing.T, rows []keyRow, judge func(example string) keyVerdict) {
	for _, row := range rows {
		for example := range strings.FieldsSeq(row.examples) {
			if !strings.Contains(example, "=") {
				example += "=1"
			}
			assert.Equal(t, row.verdict, judge(strings.NewReplacer(".*", ".a", ";", "\n").Replace(example)), "%s: %s", example, row.why)
		}
	}
}

func verdictOf(refused, named, works bool) keyVerdict {
	switch {
	case refused:
		return keyRefused
	case named:
		return keyNamed
	case works:
		return keyWorks
	}
	return keyHarmless
}

func TestEveryKeyOfAConfigurationHasItsVerdict(t *testing.T) {
	ofImage := func(s service) keyVerdict {
		r := s.reader(t)
		f := r.read("", true)
		return verdictOf(cmp.Or(f.Mistake, f.Unused, f.Guard) != nil, r.warnedKeys() != nil || cmp.Or(r.clusterSource(), r.otherAnonymous()) != "", !reflect.ValueOf(f).IsZero())
	}
	checkKeys(t, rabbitConfKeys, func(lines string) keyVerdict { return ofImage(service{rabbitConf: lines}) })
	checkKeys(t, rabbitVariables, func(example string) keyVerdict {
		name, value, _ := strings.Cut(example, "=")
		return ofImage(service{"RABBITMQ_" + name: strings.ReplaceAll(value, "+", " "), "/c/a.conf": "default_pass = p", "/c/env": "CONFIG_FILES=/c"})
	})

	const queues = "queues { q {}, d {}, f { fifo = true } }\n"
	plain := readAs(t, "e.conf", queues)
	checkKeys(t, elasticKeys, func(lines string) keyVerdict {
		d := readAs(t, "e.conf", queues+lines)
		return verdictOf(service{elasticConfs[0]: lines}.founding(t).Guard != nil, d.notes != "", d.defined != plain.defined)
	})

	plain = readAs(t, "r.json", exportWith(t, "product_name", `"a"`))
	require.Empty(t, plain.notes)
	checkKeys(t, exportKeys, func(example string) keyVerdict {
		key, value, _ := strings.Cut(example, "=")
		d := readAs(t, "r.json", exportWith(t, key, value))
		return verdictOf(false, d.notes != "", d.defined != plain.defined)
	})
}

// fileContent is what a file defines, with its users, and the notes on it.
type fileContent struct{ defined, notes string }

func readAs(t *testing.T, name, text string) fileContent {
	d, err := definitions.Read(name, []byte(text))
	require.NoError(t, err, text)
	var written strings.Builder
	require.NoError(t, definitions.Write(&written, d))
	var users access.Document
	var secrets access.Extras
	_, notes, err := d.AddUsers(&users, &secrets)
	require.NoError(t, err, text)
	password := secrets.Password("u") // its hash has a random salt
	all, err := json.Marshal([]any{users, password != nil && password.Matches(access.NewSecret("secret"))})
	require.NoError(t, err)
	return fileContent{written.String() + string(all), strings.Join(append(notes, d.Notes...), "\n")}
}

// exportWith returns a small export of RabbitMQ with one more key.
func exportWith(t *testing.T, key, value string) string {
	type object = map[string]any
	file := object{}
	for list, entry := range map[string]object{
		"vhosts": {"name": "/"}, "queues": {"name": "q"}, "exchanges": {"name": "e", "type": "direct"},
		"bindings": {"source": "e", "destination": "q", "destination_type": "queue"},
		"policies": {"name": "p", "pattern": "p", "definition": object{"max-length": 5}},
		"users":    {"name": "u", "password_hash": strings.Repeat("A", 48)}, "permissions": {"user": "u", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"},
	} {
		if field, ok := strings.CutPrefix(key, list+"."); ok {
			entry[field] = json.RawMessage(value)
		}
		file[list] = []object{entry}
	}
	if !strings.Contains(key, ".") {
		file[key] = json.RawMessage(value)
	}
	text, err := json.Marshal(file)
	require.NoError(t, err)
	return string(text)
}
