// Package frame encodes and decodes AMQP 0-9-1, with RabbitMQ's extensions. It checks every length
// before it allocates, and keeps tables and properties as bytes. It has no state of a connection.
//
// Start reading at frame.go. method.go lists the methods, codec.go has their field types, and error.go
// the reply codes.
package frame
