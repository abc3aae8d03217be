package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"
	"github.com/spf13/cobra"

	"tandem/node"
	"tandem/node/api"
)

// withTrash is withLibrary for the commands of the trash.
func (a *app) withTrash(c node.Config, use func(api.TrashLibrary) error) error {
	return a.withLibrary(c, func(l api.Library) error {
		trash, ok := l.(api.TrashLibrary)
		if !ok {
			return errors.New("the model store has no trash")
		}
		return use(trash)
	})
}

// trashCommand is `models trash`.
func (a *app) trashCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "trash", Short: "List the deleted and replaced models that can be restored", Args: noArgs,
		Long: "List the deleted and replaced models that can be restored, on all nodes.\n" +
			"They stay for a week, unless a pull needs their space. The layers that an unfinished pull has left are listed too.",
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, _, err := a.config()
			if err != nil {
				return err
			}
			list, err := a.trash(cmd.Context(), c)
			if err != nil {
				return err
			}
			if asJSON {
				return printJSON(a.env.Out, list)
			}
			a.printWarnings(list.Warnings)
			return printTrash(a.env.Out, list)
		}}
	jsonFlag(cmd, &asJSON)
	cmd.AddCommand(listAlias(cmd), a.emptyTrashCommand())
	return cmd
}

func (a *app) trash(ctx context.Context, c node.Config) (list api.Trash, err error) {
	err = newClient(c).get(ctx, "/admin/models/trash", &list)
	if noNodeHere(err) {
		return node.ListTrash(ctx, c)
	}
	return list, err
}

func (a *app) printWarnings(warnings []string) {
	for _, warning := range warnings {
		fmt.Fprintln(a.env.Err, warning)
	}
}

func printTrash(w io.Writer, list api.Trash) error {
	if len(list.Models)+len(list.Layers) == 0 {
		_, err := fmt.Fprintln(w, "the trash is empty")
		return err
	}
	t := newTable(w, "NAME", "ID", "NODE", "SIZE", "ON DISK", "SINCE")
	row := func(m api.Trashed, how string) {
		t.row(m.Name, m.ID, cmp.Or(m.Node, "-"), humanize.IBytes(uint64(m.Size)), humanize.IBytes(uint64(m.Held)), how+humanize.Time(m.Since))
	}
	for _, m := range list.Models {
		how := "deleted "
		if m.Replaced {
			how = "replaced "
		}
		row(m, how)
	}
	for _, m := range list.Layers {
		row(m, "unfinished layers, from ")
	}
	return t.flush()
}

// emptyTrashCommand is `models trash empty`.
func (a *app) emptyTrashCommand() *cobra.Command {
	var all, asJSON bool
	cmd := &cobra.Command{Use: "empty [NAME|ID]", Short: "Delete one model in this node's trash for good, or all of them", Args: exactArgs(0, 1, "at most one name or ID"),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, _, err := a.config()
			if err != nil {
				return err
			}
			var name string
			if len(args) > 0 {
				if name = modelArgument(args[0]); name == "" { // an unset variable in a script must not mean all
					return errors.New("the name is empty; leave it out to empty the whole trash")
				}
			}
			var done api.Emptied
			err = newClient(c).post(cmd.Context(), "/admin/models/purge", map[string]any{"model": name, "all": all}, &done)
			if noNodeHere(err) && !all {
				err = a.withTrash(c, func(l api.TrashLibrary) (err error) {
					done, err = l.EmptyTrash(cmd.Context(), name, false)
					return err
				})
			}
			if err != nil {
				return err
			}
			if asJSON {
				return printJSON(a.env.Out, done)
			}
			a.printWarnings(done.Warnings)
			slices.Sort(done.Models)
			names := cmp.Or(strings.Join(slices.Compact(done.Models), ", "), "nothing")
			return line("deleted %s for good; freed %s", names, humanize.IBytes(uint64(done.Bytes)))(a.env.Out)
		}}
	cmd.Flags().BoolVar(&all, "all", false, "on all nodes that are running")
	return jsonFlag(cmd, &asJSON)
}

// restoreCommand is `models restore`.
func (a *app) restoreCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{Use: "restore NAME|ID", Short: "Bring back a model from the trash of any node", Args: exactArgs(1, 1, "one name or ID of `tandem models trash`"),
		Long: "Bring back a model from the trash of any node. A name means the version that was deleted or replaced last.\n" +
			"If another model has the name now, that one goes to the trash.",
		RunE: func(cmd *cobra.Command, args []string) error {
			c, _, err := a.config()
			if err != nil {
				return err
			}
			name := modelArgument(args[0])
			var restored api.Trashed
			err = newClient(c).post(cmd.Context(), "/admin/models/restore", map[string]any{"model": name}, &restored)
			if noNodeHere(err) {
				err = a.withTrash(c, func(l api.TrashLibrary) (err error) {
					restored, err = l.Restore(cmd.Context(), name)
					return err
				})
			}
			if err != nil {
				return err
			}
			if asJSON {
				return printJSON(a.env.Out, restored)
			}
			return line("restored %s on %s", restored.Name, cmp.Or(restored.Node, "this machine"))(a.env.Out)
		}}
	return jsonFlag(cmd, &asJSON)
}
