// Package amqp is the door for AMQP 0-9-1 and 1.0, which lets programs written for RabbitMQ use FerryMQ. It owns
// the port, the logins, and the life of connections, channels and links. The packages declare and basic serve
// the methods of 0-9-1, and links call them too. Like every door it is a user of the Go client, with one
// client.Conn for each AMQP connection, and checks no rights itself.
//
// A connection has three goroutines. The reader assembles commands, and runs publishes and settles itself.
// A method that may wait gets a goroutine of its channel, and that channel's later commands queue behind
// it. The writer sends frames in batches, so sending never blocks. The first goroutine did the
// handshake, and waits to close everything. The reader also answers repeated declarations (repeats.go).
// In 1.0 it passes each publish to a goroutine of its link, and a blocked link gets no credit (wire10.go).
//
// Memory is bounded by not reading: the reader waits while too much is unwritten or queued, and at a
// publish while the connection is blocked or the node's budget has no room (memory.go). Deliveries wait for
// the budget in the broker. The door takes them over without waiting, so answers never queue behind a
// client that does not read. Such a client is usually working, so it loses the bodies that wait for it, which
// are loaded again later (bodies.go), long before it loses its connection.
//
// Start reading at port.go, then handshake.go, connection.go and reader.go, which both versions share. session.go
// leads to the broker. sockets.go limits sockets, login.go checks clients, and expiry.go ends a connection with its JWT.
//
//   - 0-9-1 is in handshake091.go, wire091.go and channel.go. content.go assembles its messages.
//   - 1.0 is in handshake10.go, wire10.go, session10.go and link.go. terminus.go reads addresses, inbound.go takes
//     publishes, outbound.go sends deliveries, and outcomes.go settles them. requests.go is the management link,
//     which package manage serves, and conditions.go translates errors.
//
// The package is a part of the program, not of the library: its API may change in any release. To run a
// broker in a test, use package ferrytest.
package amqp
