# The first line is from the README.
export PATH="/home/alice/coterie/.venv/bin:$PATH"
export COTERIE_PUBLIC_NETWORK=false COTERIE_LOCAL_DISCOVERY=false COTERIE_PORT_MAPPING=false
