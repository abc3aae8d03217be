package ownfiles

// The patterns cover what any release has made, so a name is never removed from them.

// temporary follows the name of a file that atomicfile writes. It also matches the file itself.
const temporary = `(\.new\d+)?`

// GenerationName matches the directory of a generation of the KV disk tier.
const GenerationName = `(gen|aside|gone-gen)-\d{8,19}`

// The second group is that of releases 0.1.0 and 0.2.0, most of it Badger's.
const generationFile = `((data|index|forgotten)|(state(\.new\d*)?|ballast|DISCARD|(REWRITE-)?KEYREGISTRY|MANIFEST(-REWRITE)?|\d{5,}\.(mem|sst|vlog)))`

// Generation is the layout of a directory that matches GenerationName.
var Generation = NewLayout(generationFile)

const (
	raftFile  = `(log\.db|last\.json|merge\.json)` + temporary
	raftEntry = `(` + raftFile + `|set-aside/(\d{6}/(` + raftFile + `)?)?)`
)

// Raft is the layout of a directory with Raft state, current or set aside.
var Raft = NewLayout(raftEntry)

// Entries of the directory of engines. An engine's name has its version, its backend and a random part.
const (
	EngineName         = `\d+\.\d+\.\d+-[a-z0-9]+-[a-z2-7]{6}`
	StagedEngineName   = `\.staging\.\d+\.\d+\.\d+\.[a-z0-9]+\.[a-z2-7]{6}`
	EngineDownloadName = `\.download-[0-9a-f]{64}`
)
