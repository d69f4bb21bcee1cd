# Every host includes this file and all but one skip it, so the next node starts only when this one is done.
- name: Upgrade {{ quire_host }}
  when: inventory_hostname == quire_host
  block:
    - name: Wait until the site keeps its quorum without this node
      ansible.builtin.command: "{{ quire_command }} ok-to-stop --wait {{ quire_timeout | int }}s"
      changed_when: false
      when: quire_rank != 'stopped' and quire_can_ask | bool and not ansible_check_mode
    - name: Wait until all members are alive
      ansible.builtin.import_tasks: wait.yml
      vars: {quire_needs_all: true}
      when: quire_rank != 'stopped' and not quire_can_ask | bool
    - name: Install
      ansible.builtin.import_tasks: install.yml
    - name: Wait until the node is back
      ansible.builtin.import_tasks: wait.yml
      vars: {quire_needs_all: "{{ not quire_can_ask | bool }}"}
      when: quire_rank != 'stopped'
