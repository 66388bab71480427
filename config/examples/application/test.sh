set -eu

guestbook migrate
guestbook sign Ada
guestbook sign "O'Brien"
guestbook sign Ada
test "$(guestbook list)" = "$(printf "Ada\nO'Brien")"
echo 'The guestbook lists each guest once.'
