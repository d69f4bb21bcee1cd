# Every host includes this file and all but one skip it, so the next node starts only when this one is done.
- name: Upgrade {{ quire_host }}
  when: inventory_hostname == quire_host
  block:
    - name: Wait until all members are alive
      ansible.builtin.import_tasks: wait.yml
      when: quire_rank != 'stopped'
    - name: Install
      ansible.builtin.import_tasks: install.yml
    - name: Wait until the node is back
      ansible.builtin.import_tasks: wait.yml
      when: quire_rank != 'stopped'
