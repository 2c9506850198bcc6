package budget

// Sizes are the bytes that a replica may use beside its backlog.
type Sizes struct {
	Bodies   int64 // of message bodies in memory, which are then written to files
	Snapshot int64 // how much the log grows before the next snapshot
	Trailing int64 // how much of the log stays behind a snapshot, for slow followers
	LogMax   int64 // of a log in memory, at which publishes are refused; 0: the log is on the disk
	Slack    Slack
}

// Slack bounds the disk space that a replica uses beside its messages. While a large queue is held, other
// queues go on, and their log and removed bodies must not use up the room that is kept for workers.
type Slack struct {
	// Bytes is allowed for each of SlackKinds: the log since the last snapshot, the newest file of the log,
	// removed bodies in files, and files that only snapshots need.
	Bytes int64

	Followers int64 // of older log, which stays while followers need it
	BodyFile  int64 // size of a file with bodies whose copy fits in the room of workers
	Tight     bool  // queues are held, or may be soon
}

// SlackKinds is the number of uses that get Slack.Bytes each.
const SlackKinds = 4

const (
	// A node has room for the full buffers of one replica in each memoryPerReplica of its memory limit.
	// Without a limit, it has room for those of buffersFit.
	memoryPerReplica = 512 << 20
	buffersFit       = 4
	bufferMin        = 1 << 20
	shortCachePart   = 128 // of the memory limit
	heapSlackPart    = 4   // of the heap that is left

	// The logs in memory share one part in logsPart of the memory limit. A snapshot is due at a quarter
	// of a log's limit, and an eighth stays behind it.
	logsPart     = 8
	memoryLogMax = 128 << 20
	memoryLogMin = 8 << 20

	// The logs on the disk share the sizes of a single one. On a disk that is filling up, they take at most
	// one part in freeDiskPart of what is left, both before and behind their snapshots.
	freeDiskPart = 4
	diskLogMin   = 8 << 20

	// The kinds of slack share the room in which no queue is held. When that is gone, each has one part in
	// slackPart of what is left.
	slackPart = 32
	slackMin  = 1 << 20

	bodyFilePart = 8 // of the reserve
)

// Buffer returns the size of a buffer of which the node has one for each of so many groups. A single one
// would have the size alone.
func (b *Budget) Buffer(alone int64, groups int) int64 {
	fit := int64(buffersFit)
	if b.Memory > 0 {
		fit = max(1, b.Memory/memoryPerReplica)
	}
	if int64(groups) <= fit {
		return alone
	}
	return max(alone/int64(groups)*fit, min(alone, bufferMin))
}

// Buffer is like that of the Budget, for a buffer that each replica has.
func (s *Share) Buffer(alone int64) int64 { return s.of.Buffer(alone, s.of.Replicas()) }

// Cache is like Buffer for a cache, which makes room in a short heap.
func (s *Share) Cache(alone int64) int64 {
	if s.HeapShort() {
		alone = min(alone, s.of.Memory/shortCachePart)
	}
	return s.Buffer(alone)
}

// HeapSlack returns the memory that a replica may keep although a write to the disk would free it. A full heap has
// little, or that memory would take the room of the small queues.
func (s *Share) HeapSlack() int64 {
	left := s.of.decision.Load().heap.idsLeft
	return max(left/heapSlackPart/int64(max(1, s.of.Replicas())), s.of.Memory/shortCachePart)
}

// Sizes returns the present sizes. They change when replicas join and leave, and with the free disk space.
func (s *Share) Sizes() Sizes { return *s.sizes.Load() }

func (s *Share) resize() {
	alike := int64(1) // replicas whose log is where this one's is
	for _, x := range s.of.all() {
		if x != s && x.inMemory == s.inMemory {
			alike++
		}
	}
	z := s.alone
	z.Bodies, z.Slack = s.Buffer(z.Bodies), s.slack()
	switch {
	case s.inMemory:
		z.LogMax = memoryLogMax
		if s.of.Memory > 0 {
			z.LogMax = min(max(s.of.Memory/logsPart/alike, memoryLogMin), memoryLogMax)
		}
		z.Snapshot, z.Trailing = min(z.Snapshot, z.LogMax/4), min(z.Trailing, z.LogMax/8)
	case !s.Alone():
		room := s.usage.Load().FreeDisk / freeDiskPart
		part := func(alone int64) int64 { return max(min(alone, room)/alike, min(alone, diskLogMin)) }
		z.Snapshot, z.Trailing = part(z.Snapshot), part(z.Trailing)
	}
	s.sizes.Store(&z)
}

// slack divides the room of the node's largest shard, because the files of every replica take from it.
func (s *Share) slack() Slack {
	free, replicas := s.usage.Load().FreeDisk, int64(max(1, s.of.Replicas()))
	if replicas > 1 && !s.of.FillDisk {
		free = max(0, free-headroom(free, s.of.stored()))
	}
	room := DiskRoom(free, s.of.stored())
	heldAt := room.heldAt()
	return Slack{
		Bytes:     max((free-heldAt)/SlackKinds/replicas, free/slackPart/replicas, slackMin),
		Followers: max(free/replicas, diskLogMin),
		BodyFile:  room.Reserve / bodyFilePart,
		Tight:     free < 2*heldAt,
	}
}
