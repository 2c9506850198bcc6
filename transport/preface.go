package transport

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"slices"
	"time"
)

// The first bytes of every connection, big endian:
//
//	 0         6         7      8            24      28       32
//	+---------+---------+------+------------+-------+--------+
//	| "FERRY" | version | kind | cluster id | group | CRC32C |
//	| and 0   |         |      |            |       |        |
//	+---------+---------+------+------------+-------+--------+
//
// The checksum covers the first 28 bytes.

// PrefaceSize is the size of a preface.
const PrefaceSize = 32

const magic = "FERRY\x00"

// Kind is the kind of a connection.
type Kind uint8

const (
	KindClient Kind = 1
	KindPeer   Kind = 2
	KindRaft   Kind = 3
)

func (k Kind) String() string {
	switch k {
	case KindClient:
		return "client"
	case KindPeer:
		return "peer"
	case KindRaft:
		return "raft"
	}
	return fmt.Sprintf("kind %d", uint8(k))
}

// Preface identifies the kind of a connection, the cluster and the Raft group.
type Preface struct {
	Kind      Kind
	ClusterID [16]byte // zero if unknown
	Group     uint32   // only for a Raft connection
}

// AppendPreface appends the encoded preface.
func AppendPreface(dst []byte, p Preface) []byte {
	start := len(dst)
	dst = append(dst, magic...)
	dst = append(dst, Version, byte(p.Kind))
	dst = append(dst, p.ClusterID[:]...)
	dst = binary.BigEndian.AppendUint32(dst, p.Group)
	return binary.BigEndian.AppendUint32(dst, crc32.Checksum(dst[start:], castagnoli))
}

// DecodePreface decodes a preface. b must have PrefaceSize bytes.
func DecodePreface(b []byte) (Preface, error) {
	switch {
	case len(b) < PrefaceSize:
		return Preface{}, prefaceError(ErrTruncated, len(b), "")
	case len(b) > PrefaceSize:
		return Preface{}, prefaceError(ErrMalformed, PrefaceSize, "trailing bytes")
	case string(b[:6]) != magic:
		return Preface{}, prefaceError(ErrMagic, 0, "")
	case b[6] != Version:
		return Preface{}, prefaceError(ErrVersion, 6, fmt.Sprintf("%d, this node speaks %d", b[6], Version))
	case binary.BigEndian.Uint32(b[28:]) != crc32.Checksum(b[:28], castagnoli):
		return Preface{}, prefaceError(ErrChecksum, 28, "")
	}
	p := Preface{Kind: Kind(b[7]), Group: binary.BigEndian.Uint32(b[24:])}
	copy(p.ClusterID[:], b[8:])
	if p.Kind < KindClient || p.Kind > KindRaft {
		return Preface{}, prefaceError(ErrMalformed, 7, "unknown kind of connection")
	}
	return p, nil
}

// WritePreface writes the preface.
func WritePreface(w io.Writer, p Preface) error {
	_, err := w.Write(AppendPreface(make([]byte, 0, PrefaceSize), p))
	return err
}

// ReadPreface reads a preface and no bytes after it. It checks the first bytes at once,
// so that it does not wait for more data from a client of another protocol.
func ReadPreface(r io.Reader) (Preface, error) {
	var b [PrefaceSize]byte
	if err := readPart(r, b[:], 0, len(magic)+1); err != nil {
		return Preface{}, err
	}
	switch {
	case string(b[:6]) != magic:
		return Preface{}, prefaceError(ErrMagic, 0, "")
	case b[6] != Version:
		return DecodePreface(b[:])
	}
	if err := readPart(r, b[:], len(magic)+1, PrefaceSize); err != nil {
		return Preface{}, err
	}
	return DecodePreface(b[:])
}

func readPart(r io.Reader, b []byte, from, to int) error {
	n, err := io.ReadFull(r, b[from:to])
	if errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, io.EOF) {
		return prefaceError(ErrTruncated, from+n, "stream ends")
	}
	return err
}

func prefaceError(err error, offset int, detail string) error {
	return &FrameError{Err: err, Offset: int64(offset), Of: "preface", Detail: detail}
}

// After the preface of a peer or Raft connection, both sides prove that they have the
// cluster key, without sending it:
//
//	dialer   -> acceptor   "PRV1" | dialer's nonce (32)
//	acceptor -> dialer     "PRV1" | acceptor's nonce (32) | HMAC(key, "acceptor" ...)
//	dialer   -> acceptor   "PRV1" | HMAC(key, "dialer" ...)
//
// HMAC is HMAC-SHA256 over the label, a zero byte, the 32 bytes of the preface, the
// dialer's nonce and the acceptor's nonce. The labels differ, so that neither side's
// proof can be sent back to it. The proof includes the preface, so it is not valid for
// another kind, cluster or group. The proof does not encrypt the connection; TLS does.

const (
	proofMark  = "PRV1"
	nonceSize  = 32
	proofLabel = "ferrymq "
)

// Prove does the dialer's part after the preface p was sent. It takes at most timeout.
// ErrProof means that the other side does not have the key.
func Prove(nc net.Conn, ring *Keyring, p Preface, timeout time.Duration) error {
	if err := nc.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	var dialer [nonceSize]byte
	if _, err := rand.Read(dialer[:]); err != nil {
		return err
	}
	if err := writeProof(nc, dialer[:]); err != nil {
		return err
	}
	answer, err := readProof(nc, nonceSize+sha256.Size)
	if err != nil {
		return err
	}
	acceptor := answer[:nonceSize]
	keys := ring.all()
	fits := slices.IndexFunc(keys, func(key []byte) bool {
		return hmac.Equal(answer[nonceSize:], proof(key, "acceptor", p, dialer[:], acceptor))
	})
	if fits < 0 {
		return proofError("the acceptor's proof is wrong")
	}
	if err := writeProof(nc, proof(keys[fits], "dialer", p, dialer[:], acceptor)); err != nil {
		return err
	}
	return nc.SetDeadline(time.Time{})
}

// Verify does the acceptor's part after the preface p was read. It takes at most
// timeout. ErrProof means that the other side does not have the key.
func Verify(nc net.Conn, ring *Keyring, p Preface, timeout time.Duration) error {
	key := ring.all()[0]
	if err := nc.SetDeadline(time.Now().Add(timeout)); err != nil {
		return err
	}
	dialer, err := readProof(nc, nonceSize)
	if err != nil {
		return err
	}
	var acceptor [nonceSize]byte
	if _, err := rand.Read(acceptor[:]); err != nil {
		return err
	}
	if err := writeProof(nc, acceptor[:], proof(key, "acceptor", p, dialer, acceptor[:])); err != nil {
		return err
	}
	answer, err := readProof(nc, sha256.Size)
	if err != nil {
		return err
	}
	if !hmac.Equal(answer, proof(key, "dialer", p, dialer, acceptor[:])) {
		return proofError("the dialer's proof is wrong")
	}
	return nc.SetDeadline(time.Time{})
}

func proof(key []byte, label string, p Preface, dialer, acceptor []byte) []byte {
	h := hmac.New(sha256.New, key)
	b := append([]byte(proofLabel+label), 0)
	b = AppendPreface(b, p)
	b = append(b, dialer...)
	b = append(b, acceptor...)
	h.Write(b)
	return h.Sum(nil)
}

func writeProof(nc net.Conn, parts ...[]byte) error {
	b := []byte(proofMark)
	for _, part := range parts {
		b = append(b, part...)
	}
	_, err := nc.Write(b)
	return err
}

// readProof reads the mark and n more bytes. A node without a cluster key sends other
// data in place of the mark.
func readProof(nc net.Conn, n int) ([]byte, error) {
	b := make([]byte, len(proofMark)+n)
	if err := readPart(nc, b, 0, len(proofMark)); err != nil {
		return nil, err
	}
	if string(b[:len(proofMark)]) != proofMark {
		return nil, proofError("the other side sent no proof: it has no cluster key")
	}
	if err := readPart(nc, b, len(proofMark), len(b)); err != nil {
		return nil, err
	}
	return b[len(proofMark):], nil
}

func proofError(detail string) error {
	return &FrameError{Err: ErrProof, Offset: PrefaceSize, Of: "stream", Detail: detail}
}
