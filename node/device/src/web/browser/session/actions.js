// What Quire does in a printer's page. The expression is called with an action's name and its arguments.
((action, args) => {
    const LOGOUT = /^(log ?(out|off)|sign ?(out|off)|(end|close) session|abmelden|ausloggen|(se )?d[ée]conne\S+|cerrar sesi[oó]n|disconnetti|uitloggen|afmelden|logga ut|ログアウト|注销|登出|로그아웃|выход)(?![a-z])/i;
    const LOGOUT_NAME = /^\W*((btn|button|link|lnk|nav|menu|do)\W?_?)?(log|sign)[-_]?(out|off)[-_]?(btn|button|link|form)?(\.\w+)?$/i;
    const LOGIN = /log[ _-]?(in|on)|sign[ _-]?in|anmeld|connex|connect|iniciar|accedi|ログイン|登录|^ok$|^submit$/i;
    const CONTROLS = 'a, button, input[type=submit], input[type=button], input[type=image], [onclick], [role=button], [role=menuitem]';

    const documents = [];
    const walk = (view, depth) => {
        if (!view.document || !view.document.documentElement) return;
        documents.push(view.document);
        for (let n = 0; depth > 0 && n < view.frames.length && n < 16; n++) {
            try { walk(view.frames[n], depth - 1); } catch (e) { }
        }
    };
    walk(window, 3);

    const all = selector => documents.flatMap(page => [...page.querySelectorAll(selector)]);
    const isShown = element => element.getClientRects().length > 0
        && element.ownerDocument.defaultView.getComputedStyle(element).visibility != 'hidden';
    const find = selector => { const found = all(selector); return found.find(isShown) || found[0]; };
    const label = element => (element.textContent.trim() || element.value || element.title || element.alt
        || element.getAttribute('aria-label') || (element.querySelector('img') || {}).alt || '').toString().trim();
    const fileOf = link => (link || '').split('?')[0].split('/').pop();
    const calledBy = code => ((code || '').match(/(\w+)\s*\(/) || [])[1];
    // An HTML parser drops all that follows a frameset, which would be its frames' documents.
    const markupOf = page => page.documentElement.outerHTML
        .replace(/<(\/?)frameset\b/g, '<$1div').replace(/<frame\b([^>]*)>/g, '<iframe$1></iframe>');
    const passwordFields = () => all('input[type=password]').filter(isShown);

    const logoutRequest = args.request
        && new RegExp(`^${args.request.replace(/[^\w*]/g, '\\$&').replace(/\*+/g, '[^&]*')}$`);
    const sendsLogout = element => {
        const form = ['submit', 'image'].includes(element.type) && element.form;
        const link = form ? form.getAttribute('action') : element.getAttribute('href');
        if (!logoutRequest || !link) return false;

        try {
            const url = new URL(link, element.baseURI);
            const method = form && form.getAttribute('method') || 'GET';
            return logoutRequest.test(`${method.toUpperCase()} ${url.pathname}${url.search}`);
        } catch (e) {
            return false;
        }
    };

    const logoutControls = () => {
        if (args.logout) return all(args.logout);

        const isNamed = element => {
            const [link, code, image] = ['href', 'onclick', 'src'].map(name => element.getAttribute(name));
            const names = [element.id, element.name, fileOf(link), fileOf(image), calledBy(link), calledBy(code)];
            return names.some(name => LOGOUT_NAME.test(name || ''));
        };
        const controls = all(CONTROLS);
        const labelled = controls.filter(element => LOGOUT.test(label(element)));
        const texts = all('span, div, li, td').filter(element => !element.children.length && LOGOUT.test(label(element)));
        return [
            ...controls.filter(sendsLogout),
            // "Logout" comes before "Logout timer".
            ...labelled.sort((one, other) => label(one).length - label(other).length),
            ...controls.filter(isNamed),
            ...texts.filter(element => label(element).length < 16),
        ];
    };

    // The click comes after this script has returned, because it may open a dialog or end the document.
    const click = element => setTimeout(() => {
        const view = element.ownerDocument.defaultView;
        const list = element.tagName == 'OPTION' && element.closest('select');
        if (list) {
            element.selected = true;
            return ['input', 'change'].forEach(name => list.dispatchEvent(new view.Event(name, { bubbles: true })));
        }

        for (const name of ['mouseover', 'pointerdown', 'mousedown', 'pointerup', 'mouseup', 'click']) {
            const Kind = name.startsWith('pointer') ? view.PointerEvent : view.MouseEvent;
            element.dispatchEvent(new Kind(name, { bubbles: true, cancelable: true, view }));
        }
    });

    const optionFor = (list, text) => [...list.options]
        .find(option => [option.value, option.text.trim()].some(own => own.toLowerCase() == text.toLowerCase()));

    // Frameworks replace an element's own `value`, and notice only the prototype's.
    const type = (field, text) => {
        if (field.tagName == 'SELECT') {
            field.selectedIndex = (optionFor(field, text) || field.selectedOptions[0] || {}).index;
        } else {
            field.focus();
            Object.getOwnPropertyDescriptor(field.ownerDocument.defaultView.HTMLInputElement.prototype, 'value').set.call(field, text);
        }
        for (const name of ['input', 'keyup', 'change', 'blur']) field.dispatchEvent(new Event(name, { bubbles: true }));
    };

    const loginForm = () => {
        const fields = passwordFields();
        if (fields.length > 1) return { problem: 'the page has more than one password field, so it may change a password' };
        const password = fields[0];
        if (!password && !args.guest) return { problem: 'the page has no password field', missing: true };

        const page = password ? password.ownerDocument : null;
        const inScope = element => !page || element.ownerDocument == page && (!password.form || !element.form || element.form == password.form);
        const isBefore = element => password && element.compareDocumentPosition(password) & Node.DOCUMENT_POSITION_FOLLOWING;
        const inputs = all('input, select').filter(element => inScope(element) && isShown(element) && isBefore(element)
            && !element.readOnly && ['text', 'email', 'tel', 'number', 'select-one'].includes(element.type));
        // A field for the domain or the language may have "login" in its name, too.
        const candidates = inputs.filter(element => !/domain|realm|lang/i.test(element.name + element.id));
        const named = candidates.filter(element => /user|login|account|admin/i.test(element.name + element.id));
        const isInput = element => element.tagName == 'INPUT';
        const offersUser = element => !isInput(element) && args.name && optionFor(element, args.name);
        const user = args.user ? find(args.user)
            : named.findLast(isInput) || candidates.findLast(offersUser) || candidates.findLast(isInput)
                || named.at(-1) || inputs.findLast(isInput);
        if (args.user && !user) return { problem: 'the page has no element for `user`', missing: true };
        if (user && !['INPUT', 'SELECT'].includes(user.tagName)) return { problem: '`user` is not an input field' };

        const controls = all(CONTROLS).filter(element => inScope(element) && isShown(element));
        const own = controls.filter(element => password && password.form && password.form.contains(element));
        const isLogin = element => [label(element), element.id, element.name].some(text => LOGIN.test(text || ''));
        const isGuest = element => /guest|gast|public|general|invit/i.test(label(element) + element.id);
        const isSubmit = element => ['submit', 'image'].includes(element.type);
        const buttons = controls.filter(element => element.tagName != 'A' && !isBefore(element));
        const choices = [
            args.guest && controls.find(isGuest),
            own.find(element => isSubmit(element) && isLogin(element) && !isGuest(element)),
            own.find(element => isSubmit(element) && !isGuest(element)),
            ...[own, buttons, controls.filter(element => !isBefore(element))]
                .map(some => some.find(element => isLogin(element) && !isGuest(element))),
            buttons.length == 1 && buttons[0],
        ];
        const submit = args.submit ? find(args.submit) : choices.find(Boolean);
        if (!submit && (args.submit || !password || !password.form)) {
            return { problem: 'the page has no login button: name it with `submit`', missing: true };
        }
        return { password, user, submit };
    };

    const actions = {
        look() {
            const logout = logoutControls();
            const values = selector => all(selector).slice(0, 500);
            return {
                url: window.location.href,
                html: documents.map(markupOf).join('\n').slice(0, args.most).toWellFormed(),
                text: documents.map(page => page.body ? page.body.innerText : '').join('\n').slice(0, args.most).toWellFormed(),
                isLoaded: documents.length > 0 && documents.every(page => page.readyState == 'complete'),
                passwordFields: passwordFields().length,
                controls: all(`${CONTROLS}, li, td, div, span`)
                    .filter(element => (element.onclick || element.matches(CONTROLS)) && isShown(element)).length,
                logoutLevel: logout.some(isShown) ? 2 : Math.min(logout.length, 1),
                hasMarker: !!args.marker && all(args.marker).some(isShown),
                typed: values('input:not([type=hidden], [type=submit], [type=button], [type=radio], [type=checkbox]), textarea')
                    .filter(field => field.value).map(field => field.value.slice(0, 200).toWellFormed()),
                tokens: values('input[type=hidden]').map(field => `${field.name}=${encodeURIComponent(field.value.toWellFormed())}`)
                    .concat(values('a[href], form[action]').map(link => link.href || link.getAttribute('action')))
                    .map(token => String(token).slice(0, 1000).toWellFormed()),
            };
        },

        find: () => find(args.selector) ? {} : { problem: 'the page has no such element', missing: true },

        click() {
            const element = find(args.selector);
            if (element) click(element);
            return actions.find();
        },

        checkLogin() {
            const { problem, missing } = loginForm();
            return { problem, missing };
        },

        logIn() {
            const { problem, password, user, submit } = loginForm();
            if (problem) return { problem };

            if (!args.guest && user) type(user, args.name);
            if (!args.guest) type(password, args.secret);
            // A page may enable its button only after it has seen the input.
            setTimeout(() => submit ? click(submit) : password.form.requestSubmit(), 50);
            return {};
        },

        logOut() {
            const controls = logoutControls();
            const control = controls.find(isShown) || controls[0];
            if (control) click(control);
            return control ? {} : { problem: 'the page has no logout button' };
        },
    };

    try {
        return actions[action]();
    } catch (error) {
        return { problem: error.name == 'SyntaxError' ? 'that is not a CSS selector' : 'the page cannot be read' };
    }
})
