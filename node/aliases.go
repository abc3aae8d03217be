package node

import (
	"context"

	"tandem/node/api"
	"tandem/node/calc"
	"tandem/node/engine"
	"tandem/node/internal/admin"
	"tandem/node/internal/config"
	"tandem/node/internal/doctor"
	"tandem/node/internal/event"
	"tandem/node/internal/fleet"
	"tandem/node/internal/kvadmin"
	"tandem/node/internal/kvcache"
	"tandem/node/internal/kvtransfer"
	"tandem/node/internal/library"
	"tandem/node/internal/planner"
	"tandem/node/internal/reports"
	"tandem/node/internal/rpc"
	"tandem/node/internal/runner"
	"tandem/node/internal/secrets"
	"tandem/node/internal/selfbench"
	"tandem/node/internal/telemetry"
	"tandem/node/internal/usage"
)

// Settings.
type (
	Auto        = config.Auto
	Config      = config.Config
	Flag        = config.Flag
	Setting     = config.Setting
	Sources     = config.Sources
	VocabReader = engine.VocabReader
)

// Events, as /admin/events sends them.
type (
	AdminCalled     = event.AdminCalled
	EngineRetried   = event.EngineRetried
	KVChecked       = event.KVChecked
	KVFailed        = event.KVFailed
	KVMoved         = event.KVMoved
	KVReady         = event.KVReady
	KVTier          = event.KVTier
	KVWay           = event.KVWay
	KVWayChosen     = event.KVWayChosen
	LeaderChanged   = event.LeaderChanged
	MemberChanged   = event.MemberChanged
	ModelFailed     = event.ModelFailed
	ModelLoaded     = event.ModelLoaded
	ModelLoading    = event.ModelLoading
	ModelUnloaded   = event.ModelUnloaded
	PlaceScore      = event.PlaceScore
	PlanMade        = event.PlanMade
	PullFinished    = event.PullFinished
	Ready           = event.Ready
	RequestFinished = event.RequestFinished
	RequestMoved    = event.RequestMoved
	StateRolledBack = event.StateRolledBack
	RequestParked   = event.RequestParked
	RequestPlaced   = event.RequestPlaced
	RequestRefused  = event.RequestRefused
	RoleDraining    = event.RoleDraining
	RoleTaken       = event.RoleTaken
	SelfMeasured    = event.SelfMeasured
)

// Input and output of Examine.
type (
	Check       = doctor.Check
	Examination = doctor.Examination
)

// Responses of the admin API.
type (
	SecretChanged   = secrets.SecretChanged
	KVChecks        = kvcache.KVChecks
	KVComparison    = kvcache.KVComparison
	KVFetch         = telemetry.KVFetch
	RecentRequests  = telemetry.RecentRequests
	RequestTimeline = telemetry.RequestTimeline
	Warning         = runner.Warning
	DecodePoint     = reports.DecodePoint
	ModelRates      = selfbench.ModelRates
	PrefillPoint    = selfbench.PrefillPoint
	SelfFigures     = selfbench.SelfFigures
	Member          = fleet.Member
	MemoryChange    = reports.MemoryChange
	Outlook         = selfbench.Outlook
	PlannerSays     = reports.PlannerSays
	BulkWay         = kvtransfer.BulkWay
	RDMAStatus      = kvtransfer.RDMAStatus
	KVEvicted       = kvadmin.KVEvicted
	KVExported      = kvadmin.KVExported
	KVImported      = kvadmin.KVImported
	KVModel         = kvadmin.KVModel
	KVPrefix        = kvadmin.KVPrefix
	KVPrefixes      = kvadmin.KVPrefixes
	KVState         = kvadmin.KVState
	KVVerified      = kvadmin.KVVerified
	SpreadTo        = library.SpreadTo
	EstimatorError  = planner.EstimatorError
	PinStatus       = planner.PinStatus
	PlacementStatus = planner.PlacementStatus
	PlanChange      = planner.PlanChange
	PlannerStatus   = planner.PlannerStatus
	Agreed          = admin.Agreed
	AgreedModel     = admin.AgreedModel
	AgreedSetting   = admin.AgreedSetting
	Draining        = admin.Draining
	Joining         = admin.Joining
	ModelGetting    = admin.ModelGetting
	ModelStatus     = admin.ModelStatus
	PeerLink        = admin.PeerLink
	Removed         = admin.Removed
	Status          = admin.Status
	Taken           = admin.Taken
	UsageReport     = usage.Report
	NodeLocked      = secrets.NodeLocked
)

// Values of Check.State.
const (
	CheckOK      = doctor.CheckOK
	CheckWarning = doctor.CheckWarning
	CheckWrong   = doctor.CheckWrong
)

// AccessWarning is the code of the warnings in Status that concern access.
const AccessWarning = secrets.WarningCode

// MicroBatch is the most tokens that one pass over the layers takes.
const MicroBatch = runner.MicroBatch

// ErrNoNode is why Examination.Running is nil when another program answers at --listen.
var ErrNoNode = doctor.ErrNoNode

// FirstKey is the key that a client of a node with this configuration uses, or "": the
// first that may administer, or the first if none may.
func FirstKey(c Config) string { return config.FirstKey(c) }

// WithoutCredentials returns an environment that lacks the secret and the keys of a configuration.
func WithoutCredentials(c Config, environ []string) []string {
	return config.WithoutCredentials(c, environ)
}

// Flags lists all options in the order of the documentation.
func Flags() []Flag { return config.Flags() }

// InHome is a path with the home folder in place of a leading ~.
func InHome(path, home string) string { return config.InHome(path, home) }

// LoadConfig merges the sources over the defaults. The error lists every fault,
// each with the name of the setting as the user wrote it, its value and what is
// allowed.
func LoadConfig(s Sources) (Config, []Setting, error) { return config.LoadConfig(s) }

// ReadYAML reads a config file: a flat map from option names to a value or a
// list of values. Values are the text as it is written: a secret of digits is no number.
func ReadYAML(data []byte) (map[string][]string, error) { return config.ReadYAML(data) }

// MeantModel finds which models of a list a short name means; "": none. The error is
// that there are several.
func MeantModel(name string, list []string) (string, error) { return rpc.MeantModel(name, list) }

// Outlooks are those over usual wires; none if KV of the model cannot move, or nothing
// was measured.
func Outlooks(r ModelRates) []Outlook { return selfbench.Outlooks(r) }

// IsPath tells whether a model reference is a file of this machine.
func IsPath(ref string) bool { return library.IsPath(ref) }

// ModelName is how a model is called in requests: a file without its folder and
// ending, anything else as it is written.
func ModelName(ref string) string { return library.ModelName(ref) }

// ModelPath is the file of a model: of a path itself, or of a name in the store.
func ModelPath(c Config, ref string) (string, error) { return library.ModelPath(c, ref) }

// OpenLibrary opens the models of a data folder without a node.
func OpenLibrary(c Config) (api.Library, error) { return library.OpenLibrary(c) }

// CalcModel reads what the calculator needs of a model on this machine: of a file, of a
// name in the store, or with "" of the model that a node would serve.
func CalcModel(c Config, ref string) (*calc.Model, error) { return admin.CalcModel(c, ref) }

// MachineMemory is the memory that models on this machine may take, in bytes; 0: it is
// not known.
func MachineMemory() int64 { return admin.MachineMemory() }

// Examine makes all checks. The error is about a Peer that is no address; what is
// wrong otherwise is told by the checks.
func Examine(ctx context.Context, e Examination) error {
	return doctor.Examine(ctx, e, driverOf(e.Config), Version)
}
