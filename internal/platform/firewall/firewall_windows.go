package firewall

import (
	"errors"
	"runtime"

	"github.com/go-ole/go-ole"
	"github.com/go-ole/go-ole/oleutil"
	"golang.org/x/sys/windows/registry"
)

func readFirewall() (*Config, error) {
	local, err := readFirewallStore(`SYSTEM\CurrentControlSet\Services\SharedAccess\Parameters\FirewallPolicy`, "Standard")
	policy, policyErr := readFirewallStore(`SOFTWARE\Policies\Microsoft\WindowsFirewall`, "Private")
	if !errors.Is(policyErr, registry.ErrNotExist) {
		err = errors.Join(err, policyErr)
	}
	f, active := &Config{Local: local, GroupPolicy: policy}, activeProfiles()
	for bit, name := range []string{"Domain", "Private", "Public"} {
		if active&(1<<bit) != 0 {
			f.Active = append(f.Active, name)
		}
	}
	return f, err
}

// readFirewallStore reads a key that has its own name for the private profile.
func readFirewallStore(path, private string) (Store, error) {
	s := Store{Settings: map[string]uint64{}, Rules: map[string]string{}}
	each := func(subkey string, read func(key registry.Key, name string)) error {
		key, err := registry.OpenKey(registry.LOCAL_MACHINE, path+`\`+subkey, registry.QUERY_VALUE)
		if err != nil {
			return err
		}
		defer key.Close()
		names, err := key.ReadValueNames(0)
		for _, name := range names {
			read(key, name)
		}
		return err
	}
	for profile, subkey := range map[string]string{"Domain": "Domain", "Private": private, "Public": "Public"} {
		_ = each(subkey+"Profile", func(key registry.Key, name string) { // without the key, the defaults hold
			if value, _, err := key.GetIntegerValue(name); err == nil {
				s.Settings[profile+"/"+name] = value
			}
		})
	}
	return s, each("FirewallRules", func(key registry.Key, name string) {
		if text, _, err := key.GetStringValue(name); err == nil {
			s.Rules[name], _ = registry.ExpandString(text) // an empty rule applies to nothing
		}
	})
}

// activeProfiles is INetFwPolicy2.CurrentProfileTypes, or 0.
func activeProfiles() int64 {
	runtime.LockOSThread() // COM is initialised by thread
	defer runtime.UnlockOSThread()
	if ole.CoInitializeEx(0, ole.COINIT_APARTMENTTHREADED) == nil {
		defer ole.CoUninitialize()
	}
	object, err := oleutil.CreateObject("HNetCfg.FwPolicy2")
	if err != nil {
		return 0
	}
	defer object.Release()
	policy, err := object.QueryInterface(ole.IID_IDispatch)
	if err != nil {
		return 0
	}
	defer policy.Release()
	types, err := oleutil.GetProperty(policy, "CurrentProfileTypes")
	if err != nil {
		return 0
	}
	return types.Val
}
