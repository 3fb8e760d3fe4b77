---
- name: Install Python
  ansible.builtin.apt:
    name: python3-venv
    update_cache: true
    cache_valid_time: 86400

- name: Check that mpreg_python is Python 3.14 or newer
  ansible.builtin.command:
    argv: ["{{ mpreg_python }}", -c, "{{ mpreg_python_check }}"]
  changed_when: false
  check_mode: false

- name: Create the user
  ansible.builtin.user:
    name: mpreg
    system: true
    shell: /usr/sbin/nologin
    home: /var/lib/mpreg
    create_home: false

- name: Create the configuration directory
  ansible.builtin.file:
    path: /etc/mpreg
    state: directory
    owner: root
    group: mpreg
    mode: "0750"

- name: Find the packages of another version
  ansible.builtin.find:
    paths: /opt/mpreg-dist
  register: mpreg_found

- name: Remove the packages of another version
  ansible.builtin.file:
    path: "{{ item }}"
    state: absent
  loop: "{{ mpreg_found.files | map(attribute='path') }}"
  when: item | basename not in (lookup('ansible.builtin.fileglob', mpreg_packages ~ '/*', wantlist=True) | map('basename'))

- name: Copy the packages
  ansible.builtin.copy:
    src: "{{ mpreg_packages }}/"
    dest: /opt/mpreg-dist
    mode: "0644"
    directory_mode: "0755"
  register: mpreg_copied
  notify: Restart the node

- name: Check the Python of the environment
  ansible.builtin.command:
    argv: [/opt/mpreg/bin/python, -c, "import pip; {{ mpreg_python_check }}"]
  register: mpreg_environment_check
  changed_when: false
  failed_when: false
  check_mode: false

- name: Stop a node whose environment is replaced
  ansible.builtin.systemd:
    name: "mpreg@{{ mpreg_node_id }}"
    state: stopped
  when: mpreg_environment_check.rc != 0
  failed_when: false # a new host has no such unit

- name: Create the environment
  ansible.builtin.command:
    argv: ["{{ mpreg_python }}", -m, venv, --clear, /opt/mpreg]
  when: mpreg_environment_check.rc != 0
  changed_when: true

- name: Install the packages
  ansible.builtin.shell:
    cmd: /opt/mpreg/bin/pip install --force-reinstall /opt/mpreg-dist/*.whl
  when: mpreg_copied is changed or mpreg_environment_check.rc != 0 # noqa: no-handler
  changed_when: true

- name: Give the node a certificate
  ansible.builtin.import_tasks: certificate.yml
  when: mpreg_config.security.cert_file is undefined

- name: Write the secrets
  ansible.builtin.template:
    src: secrets.j2
    dest: /etc/mpreg/secrets
    owner: root
    group: root
    mode: "0600"
  no_log: true
  notify: Restart the node

- name: Write the node's environment file
  ansible.builtin.template:
    src: node.env.j2
    dest: "/etc/mpreg/{{ mpreg_node_id }}.env"
    owner: root
    group: root
    mode: "0644"
  notify: Restart the node

- name: Write the configuration
  ansible.builtin.template:
    src: production.yaml.j2
    dest: /etc/mpreg/production.yaml
    owner: root
    group: mpreg
    mode: "0640"
    validate: >-
      /bin/sh -c 'set -a && . /etc/mpreg/secrets && . /etc/mpreg/{{ mpreg_node_id }}.env &&
      exec /opt/mpreg/bin/mpreg validate --set node.id={{ mpreg_node_id }} %s'
  register: mpreg_written

- name: Write the unit
  ansible.builtin.copy:
    src: "{{ role_path }}/../../../systemd/mpreg@.service"
    dest: /etc/systemd/system/mpreg@.service
    owner: root
    group: root
    mode: "0644"
  notify: Restart the node

- name: Start the node
  ansible.builtin.systemd:
    name: "mpreg@{{ mpreg_node_id }}"
    state: started
    enabled: true
    daemon_reload: true

# The node applies what it can, and lists the keys that need a restart. If it cannot be asked, as after a change of its
# port or its authentication, a new file means a restart.
- name: Reload the configuration
  ansible.builtin.shell:
    cmd: >-
      set -a && . /etc/mpreg/secrets && . /etc/mpreg/{{ mpreg_node_id }}.env && MPREG_NODE_ID={{ mpreg_node_id }} &&
      MPREG_TOKEN=$(/opt/mpreg/bin/mpreg token issue --role admin --config /etc/mpreg/production.yaml) &&
      MPREG_CA_FILE='{{ mpreg_config.security.ca_file }}' /opt/mpreg/bin/mpreg reload --api '{{ mpreg_api }}' --output json
  register: mpreg_reloaded
  failed_when: false
  changed_when: >-
    (mpreg_reloaded.rc == 0 and (mpreg_reloaded.stdout | from_json).waiting | length > 0)
    or (mpreg_reloaded.rc != 0 and mpreg_written is changed)
  notify: Restart the node

- name: Restart it now if needed, before the next host
  ansible.builtin.meta: flush_handlers

- name: Wait until it is ready
  ansible.builtin.uri:
    url: "{{ mpreg_api }}/readyz"
    use_proxy: false
    validate_certs: false # the node calls itself, by an address that its certificate need not have
  register: mpreg_ready
  until: mpreg_ready.status == 200
  retries: 60
  delay: 1
