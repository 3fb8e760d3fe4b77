---
- name: Restart the node
  ansible.builtin.systemd:
    name: "mpreg@{{ mpreg_node_id }}"
    state: restarted
    daemon_reload: true
