---
# The id of the node. It is the name of the host by default.
mpreg_node_id: "{{ inventory_hostname }}"
# global, regional, local or cluster.
mpreg_hub_tier: local
# The id of the parent hub. Empty for a global hub.
mpreg_parent_hub: ""
mpreg_region: default
mpreg_federation: planet
# The ids and addresses of other hubs.
mpreg_peers: {}
# Further settings. They are merged key by key into those of vars/main.yml; a list replaces a list.
mpreg_settings: {}
# The directory with the wheels from `make build`.
mpreg_packages: "{{ playbook_dir }}/../../../dist"
# The host's Python for /opt/mpreg, 3.14 or newer. An environment of an older one is replaced.
mpreg_python: python3
