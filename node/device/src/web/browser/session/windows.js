// Runs before each document's own scripts. The browser opens no second window, so a new frame takes its place.
(() => {
    const hasName = (view, name) => {
        try {
            return view.name == name || Array.from({ length: view.length }, (_, n) => view[n]).some(frame => hasName(frame, name));
        } catch (e) {
            return false;
        }
    };

    const frameFor = name => {
        if (['_self', '_parent', '_top'].includes(name) || name && hasName(window.top, name)) return name;

        const frame = window.top.document.createElement('iframe');
        frame.name = name && name != '_blank' ? name : `window${window.top.length}`;
        window.top.document.documentElement.append(frame);
        return frame.name;
    };

    const retarget = element => {
        const name = element && element.getAttribute('target');
        if (name) element.setAttribute('target', frameFor(name));
    };

    const open = window.open.bind(window);
    const submit = HTMLFormElement.prototype.submit;
    window.open = (url, name) => open(url, frameFor(name));
    HTMLFormElement.prototype.submit = function () { retarget(this); submit.call(this); };
    window.addEventListener('submit', event => retarget(event.target), true);
    window.addEventListener('click', event => retarget(event.target.closest && event.target.closest('a[href]')), true);
})();
