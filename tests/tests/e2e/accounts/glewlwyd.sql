-- The OpenID plugin, a client and a user for the single sign-on test, which replaces the names in capitals.
.read /usr/share/dbconfig-common/data/glewlwyd/install/sqlite3

INSERT INTO g_plugin_module_instance (gpmi_module, gpmi_name, gpmi_parameters) VALUES ('oidc', 'oidc', json_set('{
    "iss": "http://HOST:PORT/api/oidc", "jwt-type": "rsa", "jwt-key-size": "256", "jwks-show": true,
    "access-token-duration": 3600, "refresh-token-duration": 3600, "code-duration": 600,
    "auth-type-code-enabled": true, "pkce-allowed": true, "pkce-required": true, "email-claim": "mandatory",
    "claims": [{"name": "roles", "user-property": "roles", "mandatory": true}]}',
    '$.key', CAST(readfile('DIRECTORY/private.pem') AS TEXT), '$.cert', CAST(readfile('DIRECTORY/public.pem') AS TEXT)));

INSERT INTO g_client (gc_id, gc_client_id, gc_name, gc_confidential, gc_enabled) VALUES (1, 'quire', 'Quire', 1, 1);
INSERT INTO g_client_property (gc_id, gcp_name, gcp_value) VALUES
    (1, 'redirect_uri', 'CALLBACK'), (1, 'authorization_type', 'code'), (1, 'client_secret', 'SECRET'),
    (1, 'token_endpoint_auth_method', 'client_secret_post');

-- The schema's one user, whose password is "password", becomes an employee who has agreed to the client.
UPDATE g_user SET gu_username = 'eve', gu_name = 'Eve', gu_email = 'eve@dealer.example';
UPDATE g_user_scope SET gus_name = 'openid' WHERE gus_name = 'g_admin';
UPDATE g_scope SET gs_password_required = 1 WHERE gs_name = 'openid';
UPDATE g_user_module_instance
    SET gumi_parameters = json_set(gumi_parameters, '$.data-format.roles', json('{"multiple": true, "read": true}'));
INSERT INTO g_user_property (gu_id, gup_name, gup_value) SELECT gu_id, 'roles', 'operator' FROM g_user;
INSERT INTO g_client_user_scope (gs_id, gcus_username, gcus_client_id) SELECT gs_id, 'eve', 'quire' FROM g_scope;
