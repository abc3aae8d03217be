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

// FormerStateName matches the file of a Raft state that has yet to be merged.
const FormerStateName = `\d+-[0-9a-f]{8,}\.json`

const (
	raftFile  = `(log\.db|last\.json|merge\.json|joined)` + temporary
	raftEntry = `(` + raftFile + `|former/(` + FormerStateName + temporary + `)?|set-aside/(\d{6}/(` + raftFile + `)?)?)`
)

// Raft is the layout of a directory with Raft state, current or set aside.
var Raft = NewLayout(raftEntry)

// Entries of the directory of engines. An engine's name has its version, its backend and a random part.
const (
	EngineName         = `\d+\.\d+\.\d+-[a-z0-9]+-[a-z2-7]{6}`
	StagedEngineName   = `\.staging\.\d+\.\d+\.\d+\.[a-z0-9]+\.[a-z2-7]{6}`
	EngineDownloadName = `\.download-[0-9a-f]{64}`
)

// ProgramName matches a program in the directory of upgrades.
const ProgramName = `tandem-[0-9a-f]{64}`

// dataDirEntries are those of a data directory, except for its model stores.
var dataDirEntries = []string{
	`(\.tandem|lock|node-id|peers|secret|secret-changes|api-key|kv-disk-budget|[a-z-]+-ca\.crt)` + temporary,
	`(access|revoked-keys|key-usage|catalog|followed|self-bench|gpu-speed|pipelines|layouts)\.json` + temporary,
	`raft(-alone)?/` + raftEntry + `?`,
	`kv/((lock|pins|shapes\.json)` + temporary + `)?`,
	`kv/disk/(ring\.lock|` + GenerationName + `/` + generationFile + `?)?`,
	`settings\.yaml` + temporary,
	`history/node\.log(\.1)?`,
	`upgrade/((key|allowed|previous|(order|progress|attempt|installed|trial|previous|machines)\.json|` + ProgramName + `)` + temporary + `)?`,
	`upgrade/(key|order\.json|progress\.json)\.original`,
	`history/(((totals|habits|recent)\.json|totals\.json\.unreadable|requests(\.1)?\.jsonl)` + temporary + `)?`,
	`history/original/((totals|key-usage|recent)\.json|requests(\.1)?\.jsonl)?`,
	`history/peers/([0-9a-f]{32}\.json` + temporary + `)?`,
	`sleepers/([0-9a-f]{32}` + temporary + `)?`,
	`engines/(\.lock|\.staging-link@?|current-(\d+\.\d+\.\d+|newer)@?|` + EngineDownloadName + `)?`,
	`engines/(` + EngineName + `|` + StagedEngineName + `|\.staging)/.*`,
}

// DataDir is the layout of a data directory. Its model stores are foreign here, because only
// package models deletes their files.
var DataDir = NewLayout(dataDirEntries...)

// EmptyStore is the layout of a model store without any model.
var EmptyStore = NewLayout(`\.tandem-models`, `state\.json`, storeDirs+`/`, `slices/[^/]+/`)

const storeDirs = `(blobs|manifests|partial|chunks|heads|shards|slices|trash)`

// WholeNode is what moves with a node: its data directory with the model stores, and what an owner
// puts there for it. That is model files, release files, settings, and links to other disks.
var WholeNode = NewLayout(append([]string{
	`(models|standby)/(\.tandem-models|state\.json|[^/]+\.(?i:gguf)|` + storeDirs + `/[^/]*|slices/.+)?`,
	`releases/.*`,
	`[^/]+\.yaml`,
	`.+@`,
}, dataDirEntries...)...)
