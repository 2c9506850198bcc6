// Package console is the web console: what happens in a cluster, why, and what to do about it.
//
// It is a client like any other. A node serves it on its HTTP address, and `ferry console` on
// the machine of its user. It has no rights of its own: it reads and acts as the user of each
// request (caller.go, login.go). One sampler reads the queues every few seconds for all browsers
// of a user, so that many open pages cost no more than one.
//
// Start with New. Each page has a file of its name, and a template in web (see web.go). The packages
// in internal know nothing of requests: finding decides what the overview warns of, history and chart
// make the charts, flow draws the flow, and table sorts lists. Each command on a page is a remedy.Command,
// so the page says what it destroys.
//
// actions.go has the table of all that a user can change, and task.go serves an action and its form.
// The packages form, queueform and messageform describe forms and read their input.
//
// The package is part of the server and no library for users: its names may change.
package console
