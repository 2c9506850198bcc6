module github.com/ferrymq/ferrymq/scripts/peers

go 1.26.8

require (
	github.com/nats-io/nats.go v1.56.0
	github.com/rabbitmq/amqp091-go v1.17.0
	github.com/vishvananda/netns v0.0.5
)

require (
	github.com/cenkalti/backoff/v5 v5.0.3 // indirect
	github.com/miekg/dns v1.1.74 // indirect
	github.com/vishvananda/netlink v1.3.1 // indirect
	github.com/vmihailenco/msgpack/v5 v5.4.1 // indirect
	github.com/vmihailenco/tagparser/v2 v2.0.0 // indirect
	golang.org/x/net v0.63.0 // indirect
	golang.org/x/time v0.16.0 // indirect
)

require (
	github.com/ferrymq/ferrymq v0.0.0
	github.com/klauspost/compress v1.21.0 // indirect
	github.com/nats-io/nkeys v0.4.16 // indirect
	github.com/nats-io/nuid v1.0.1 // indirect
	golang.org/x/crypto v0.59.0 // indirect
	golang.org/x/sys v0.51.0
)

replace github.com/ferrymq/ferrymq => ../..
