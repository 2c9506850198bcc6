package server

import (
	"context"
	"errors"
	"net"
	"sync"
)

// doorListener has the addresses of one door. It accepts no connection before the node's setup is done.
// Until then the system queues them, so a program that starts together with the node waits, and does not fail.
type doorListener struct {
	all      []net.Listener
	accepted chan acceptance
	closed   <-chan struct{}
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

type acceptance struct {
	conn net.Conn
	err  error
}

// listenForDoor listens on all addresses, and accepts connections once open is closed.
func listenForDoor(open <-chan struct{}, first string, further []string) (net.Listener, error) {
	ctx, cancel := context.WithCancel(context.Background())
	d := &doorListener{accepted: make(chan acceptance), closed: ctx.Done(), cancel: cancel}
	for _, addr := range append([]string{first}, further...) {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			return nil, errors.Join(err, d.Close())
		}
		d.all = append(d.all, l)
		d.running.Go(func() {
			select {
			case <-open:
				d.acceptFrom(l)
			case <-d.closed:
			}
		})
	}
	return d, nil
}

func (d *doorListener) acceptFrom(l net.Listener) {
	for {
		conn, err := l.Accept()
		select {
		case d.accepted <- acceptance{conn, err}:
		case <-d.closed:
			if err == nil {
				_ = conn.Close() // nothing was written
			}
			return
		}
	}
}

func (d *doorListener) Accept() (net.Conn, error) {
	select {
	case a := <-d.accepted:
		return a.conn, a.err
	case <-d.closed:
		return nil, net.ErrClosed
	}
}

func (d *doorListener) Addr() net.Addr { return d.all[0].Addr() }

func (d *doorListener) Close() (err error) {
	d.cancel()
	for _, l := range d.all {
		err = errors.Join(err, l.Close())
	}
	d.running.Wait()
	return err
}
