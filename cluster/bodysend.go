package cluster

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/transport"
)

// A snapshot whose bodies are in files is sent together with these files:
//
//	| magic "FERRYSND" | length u32 | sentFiles | contents of the files | snapshot |
const (
	sentMagic   = "FERRYSND"
	sentHeadMax = 16 << 20
)

// sentFiles are the files in front of a snapshot.
type sentFiles struct {
	Files []backup.BodyFile // the size is 0 if the receiver has the file from an interrupted transfer
}

// sentSnapshot reads a snapshot with its files.
type sentSnapshot struct {
	io.Reader
	size int64 // of everything

	files    filesOf
	snapshot io.ReadCloser
	alone    int64 // size of the snapshot without files
}

func (s *sentSnapshot) Close() error { return s.snapshot.Close() }

// attach adds the files of a snapshot to it, except those that the receiver has.
func (b *bodyFiles) attach(files filesOf, has []string, snapshot io.ReadCloser, size int64) (*sentSnapshot, error) {
	s := &sentSnapshot{size: size, files: files, snapshot: snapshot, alone: size}
	var head sentFiles
	parts := []io.Reader{nil}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		f := backup.BodyFile{Name: name}
		if !slices.Contains(has, name) {
			file, size, err := b.Open(name)
			if err != nil {
				return nil, fmt.Errorf("send snapshot: %w", err)
			}
			f.Size = uint64(size)
			parts = append(parts, io.NewSectionReader(file, 0, size))
		}
		head.Files = append(head.Files, f)
		s.size += int64(f.Size)
	}
	encoded := transport.Marshal(&head)
	if len(encoded) > sentHeadMax {
		return nil, fmt.Errorf("send snapshot: %d files are too many", len(files))
	}
	first := append(binary.BigEndian.AppendUint32([]byte(sentMagic), uint32(len(encoded))), encoded...)
	parts[0] = bytes.NewReader(first)
	s.size += int64(len(first))
	s.Reader = io.MultiReader(append(parts, snapshot)...)
	return s, nil
}

// checkForSending returns an error if a file of a snapshot is missing, or an index file is damaged.
func (b *bodyFiles) checkForSending(snapshot string) error {
	if b == nil {
		return nil
	}
	files, _ := b.of(snapshot)
	names, err := b.Names()
	if err != nil {
		return err
	}
	for name := range files {
		if !slices.Contains(names, name) {
			return fmt.Errorf("%w %s: the file is missing", body.ErrSegment, name)
		}
		if err := b.checkIndex(name); err != nil {
			return err
		}
	}
	return nil
}

// checkIndex returns an error if the file is an index file, and is missing or damaged. Unlike a
// damaged body, a damaged chunk cannot be fetched later.
func (b *bodyFiles) checkIndex(name string) error {
	if !body.IsIndexFile(name) {
		return nil
	}
	return body.CheckIndexFile(b, name)
}

// keep returns which of the files this node has. They are not removed before the next snapshot
// is installed.
func (b *bodyFiles) keep(names []string) (has []string) {
	for _, name := range names {
		if _, err := body.OpenSegment(b, name); err == nil && b.checkIndex(name) == nil {
			b.receives(name)
			has = append(has, name)
		}
	}
	return has
}

// detach writes the files of an incoming snapshot, and returns the snapshot.
func (b *bodyFiles) detach(r io.Reader) (io.Reader, error) {
	in := bufio.NewReaderSize(r, paceBytes)
	magic, err := in.Peek(len(sentMagic))
	if err != nil || string(magic) != sentMagic {
		return in, err
	}
	if b == nil {
		return nil, errors.New("this replica has no files for message bodies")
	}
	var fixed [len(sentMagic) + 4]byte
	if _, err := io.ReadFull(in, fixed[:]); err != nil {
		return nil, err
	}
	length := binary.BigEndian.Uint32(fixed[len(sentMagic):])
	if length > sentHeadMax {
		return nil, fmt.Errorf("the list of files has %d bytes", length)
	}
	encoded := make([]byte, length)
	if _, err := io.ReadFull(in, encoded); err != nil {
		return nil, err
	}
	var head sentFiles
	if err := transport.Unmarshal(encoded, &head); err != nil {
		return nil, fmt.Errorf("list of files: %w", err)
	}
	for _, f := range head.Files {
		if err := b.receive(in, f.Name, int64(f.Size)); err != nil {
			return nil, fmt.Errorf("receive %s: %w", f.Name, err)
		}
	}
	return in, nil
}

func (b *bodyFiles) receive(in io.Reader, name string, size int64) error {
	if err := body.CheckName(name); err != nil {
		return err
	}
	b.receives(name)
	if size == 0 {
		return nil
	}
	return body.Copy(b, in, name, size)
}

// BodyFilesRequest asks which files with message bodies the receiver has already, before a
// snapshot is sent to it.
type BodyFilesRequest struct {
	Group uint32
	Names []string `body:"required"`
}

// BodyFilesReply answers a BodyFilesRequest.
type BodyFilesReply struct {
	Names []string
}

// onBodyFiles handles a BodyFilesRequest.
func (n *Node) onBodyFiles(_ context.Context, _ string, q BodyFilesRequest) (BodyFilesReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil || r.fsm.files == nil {
		return BodyFilesReply{}, err
	}
	return BodyFilesReply{Names: r.fsm.files.keep(q.Names)}, nil
}

// bodyFilesOf asks a server which files it has. If it does not answer, all are sent.
func (n *Node) bodyFilesOf(serverID string, group uint32, names []string) []string {
	ctx, cancel := context.WithTimeout(n.ctx, requestTimeout)
	defer cancel()
	r, err := ask[BodyFilesRequest, BodyFilesReply](ctx, n.peers, nodeOf(raftID(serverID)), RequestBodyFiles, BodyFilesRequest{group, names})
	if err != nil {
		return nil
	}
	return r.Names
}
