package lab

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/miekg/dns"
)

// Domain follows the name of a host in a question to the NameServer.
const Domain = ".lab.test"

const resolvConf = "/etc/resolv.conf"

// NameServer answers with the addresses of a lab's hosts.
type NameServer struct {
	Silent  atomic.Bool  // it ignores all questions
	Ignored atomic.Int64 // questions so far

	conn    *net.UDPConn
	serving sync.WaitGroup
}

// ServeNames starts the name server of all hosts. Only the mount namespace of this run sees its resolv.conf.
func (l *Lab) ServeNames() (*NameServer, error) {
	self, err := l.Net.Host(Clients)
	if err != nil {
		return nil, err
	}
	conf := filepath.Join(Dir, "resolv.conf")
	if err := os.WriteFile(conf, fmt.Appendln(nil, "nameserver", self.IP), 0o644); err != nil {
		return nil, err
	}
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(self.IP, 53)))
	if err != nil {
		return nil, err
	}
	if err := syscall.Mount(conf, resolvConf, "", syscall.MS_BIND, ""); err != nil {
		return nil, errors.Join(fmt.Errorf("mount %s: %w", resolvConf, err), conn.Close())
	}
	s := &NameServer{conn: conn}
	s.serving.Go(func() { s.serve(l) })
	return s, nil
}

func (s *NameServer) serve(l *Lab) {
	packet := make([]byte, dns.DefaultMsgSize)
	for {
		n, from, err := s.conn.ReadFrom(packet)
		if err != nil {
			return
		}
		var q dns.Msg
		if s.Silent.Load() || q.Unpack(packet[:n]) != nil || len(q.Question) != 1 {
			s.Ignored.Add(1)
			continue
		}
		reply, name := new(dns.Msg).SetReply(&q), q.Question[0].Name
		reply.Authoritative = true
		if h, err := l.Net.Host(strings.TrimSuffix(name, Domain+".")); err != nil {
			reply.Rcode = dns.RcodeNameError
		} else if q.Question[0].Qtype == dns.TypeA {
			reply.Answer = []dns.RR{&dns.A{Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeA, Class: dns.ClassINET}, A: h.IP.AsSlice()}}
		}
		if b, err := reply.Pack(); err == nil {
			_, _ = s.conn.WriteTo(b, from) // the host asks again
		}
	}
}

// Close stops the name server, and unmounts its resolv.conf.
func (s *NameServer) Close() error {
	defer s.serving.Wait()
	return errors.Join(s.conn.Close(), syscall.Unmount(resolvConf, syscall.MNT_DETACH))
}
