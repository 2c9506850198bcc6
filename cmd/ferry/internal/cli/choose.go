package cli

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/design"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

func (a *app) choose() *cobra.Command {
	c := &cobra.Command{
		Use:   "choose",
		Short: "Show which features fit your needs, by the answers to five questions",
		Long: "Show which features fit your needs, with the command and the Go call for each. Five\n" +
			"questions lead to them; without flags, they are listed with their possible answers.",
		Example: "  ferry choose\n  ferry choose --twice no --order group",
	}
	answers := design.DefaultAnswers()
	for _, f := range answers.Fields() {
		c.Flags().Var(f.Value, f.Name, f.Usage)
	}
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := mistakes(answers.Validate()); err != nil {
			return err
		}
		if a.json() {
			return printJSON(a.Out, view.PatternsOf(answers.Patterns()))
		}
		if cmd.Flags().NFlag() == 0 {
			if err := a.printQuestions(); err != nil {
				return err
			}
		}
		for i, p := range view.PatternsOf(answers.Patterns()) {
			if i > 0 {
				fmt.Fprintln(a.Out)
			}
			err := fields(a.Out, "Need", a.color("1")(p.Need), "Use", p.Use, "Command", p.Command, "Go", p.Go)
			if err != nil {
				return err
			}
		}
		return nil
	}
	return a.formatted(c)
}

// printQuestions prints the questions and their possible answers. The first is the default.
func (a *app) printQuestions() error {
	var rows [][]string
	for _, q := range design.Questions {
		text := q.Text
		for _, choice := range q.Choices {
			rows = append(rows, []string{text, "--" + q.Name + " " + choice.Word, choice.Meaning})
			text = ""
		}
	}
	if err := table(a.Out, []string{"QUESTION", "ANSWER", "MEANS"}, rows); err != nil {
		return err
	}
	_, err := fmt.Fprint(a.Out, "\nThe first answer of each question leads to this. Add others as flags:\n\n")
	return err
}
