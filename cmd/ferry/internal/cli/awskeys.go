package cli

import (
	"context"
	"fmt"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) userAWSKeys() *cobra.Command {
	c := &cobra.Command{
		Use:   "aws-keys",
		Short: "Print the keys of your token for SQS clients",
		Long: "Log in with the token of a credentials file, and print the keys of that token for AWS SDKs,\n" +
			"as commands of a shell. They have the rights of the user, and end with the token. The nodes\n" +
			"need an SQS key (ferry server --sqs-key-file).",
		Example: "  eval \"$(ferry user aws-keys --credentials billing.cred)\"\n" +
			"  ferry user aws-keys --credentials billing.cred --profile billing >> ~/.aws/credentials",
	}
	profile := c.Flags().String("profile", "", "print a section with this `name` for the credentials file of AWS")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := mistakes(empty(c.Flags(), "profile"), checkProfile(*profile)); err != nil {
			return err
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			keys, err := conn.Internal().AWSKeys(ctx)
			if err != nil {
				return err
			}
			return a.printAWSKeys(view.AWSKeys{AccessKeyID: keys.AccessKeyID, SecretAccessKey: keys.SecretAccessKey.Reveal(),
				User: conn.User(), Node: keys.Node, SQSKeyID: keys.SQSKeyID}, *profile)
		})
	}
	return a.remote(c)
}

func checkProfile(name string) error {
	if strings.ContainsFunc(name, func(r rune) bool { return r == '[' || r == ']' || unicode.IsSpace(r) || !unicode.IsPrint(r) }) {
		return bad("profile", "use a name without spaces and brackets")
	}
	return nil
}

func (a *app) printAWSKeys(v view.AWSKeys, profile string) (err error) {
	if !isShellWord(v.AccessKeyID) || !isShellWord(v.SecretAccessKey) { // users pass the output to eval
		return fmt.Errorf("node %q has returned malformed keys", v.Node)
	}
	a.makeOutputPrivate()
	switch {
	case a.json():
		return printJSON(a.Out, v)
	case profile != "":
		_, err = fmt.Fprintf(a.Out, "\n[%s]\naws_access_key_id = %s\naws_secret_access_key = %s\n", profile, v.AccessKeyID, v.SecretAccessKey)
	default:
		_, err = fmt.Fprintf(a.Out, "export AWS_ACCESS_KEY_ID=%s\nexport AWS_SECRET_ACCESS_KEY=%s\n", v.AccessKeyID, v.SecretAccessKey)
	}
	return err
}

// isShellWord reports whether a text needs no quotes: it has only the bytes of a queue's name.
func isShellWord(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII || !api.NameByte(byte(r)) })
}
